"""Tests that locks exclude each other and report their loss, and that the guide's recipes work."""

from __future__ import annotations

import os
import re
import select
import signal
import socket
import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

from nodes import IS_LONG, SOON, Case, eventually, examples_of

from thrifty_p2p import LockBusy, LockLost, Store, Unavailable
from thrifty_p2p._router import Router


class LockTest(Case):
    def start(self) -> Store[bytes]:
        self.peer = self.node("--bootstrap")
        return Store(self.peer)

    def test_the_recipes_print_their_comments(self) -> None:
        self.start()
        recipes = examples_of("src/guide/recipes.md")
        self.assertEqual(len(recipes), 7)
        runs = [self.spawn(sys.executable, "-c", recipe, peer=self.peer) for recipe in recipes]
        for recipe, (process, output) in zip(recipes, runs):
            status = process.wait(SOON)
            self.assertEqual(output.read_text().splitlines(), re.findall(r"print.*# (.*)", recipe))
            self.assertEqual(status, 0)

    def test_holders_take_turns_and_their_tokens_grow(self) -> None:
        store, events = self.start(), []

        def work(_: int) -> None:
            with store.lock("l") as lock:
                events.append(lock.token)
                time.sleep(0.005)
                events.append(lock.token)

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(work, range(12)))
        self.assertEqual((events, len(set(events))), (sorted(events), 12))
        self.assertNotIn("l", store)

    def test_a_held_lock_is_busy_for_python_and_for_storelock(self) -> None:
        store = self.start()
        command = [f"{os.environ['PROGRAMS']}/storelock", "-h", self.peer, "-n", "l", "--", "true"]
        with store.lock("l") as lock:
            self.assertRaisesRegex(LockBusy, f"process {os.getpid()} on", store.lock, "l", timeout=0)
            self.assertRaises(LockBusy, store.lock, "l", timeout=0.05)
            self.assertEqual(subprocess.run(command, capture_output=True).returncode, 5)
            self.assertFalse(lock.wait_until_lost(0.01))
        self.assertRaises(LockLost, lock.__enter__)
        self.assertEqual(subprocess.run(command).returncode, 0)
        self.assertRaises(ValueError, store.lock, "l", ttl=0.5)

    def test_a_lock_survives_a_new_version_but_not_a_new_value(self) -> None:
        store = self.start()
        with store.lock("l"):
            store.put("l", store["l"], ttl=30)
        self.assertNotIn("l", store)
        with self.assertRaises(LockLost), store.lock("l"):
            store["l"] = "other"
        self.assertEqual(store["l"], b"other")

    def test_a_forked_child_neither_holds_nor_releases_the_lock(self) -> None:
        script = """if True:
            import os, sys
            from thrifty_p2p import Store
            with Store().lock("l") as lock:
                if os.fork() == 0:
                    sys.exit(lock.is_held)
                assert os.wait()[1] == 0 and "l" in Store()
        """
        self.start()
        process, output = self.spawn(sys.executable, "-c", script, peer=self.peer)
        self.assertEqual(process.wait(SOON), 0, output.read_text())

    def test_python_releases_its_locks_at_exit_unless_a_daemon_thread_may_use_them(self) -> None:
        script = "import threading, time, thrifty_p2p; lock = thrifty_p2p.Store().lock('l', ttl=3600);"
        daemon = "threading.Thread(target=time.sleep, args=[3600], daemon=True).start()"
        store = self.start()
        for rest, keys in (("", []), (daemon, [b"l"])):
            process, output = self.spawn(sys.executable, "-c", script + rest, peer=self.peer)
            self.assertEqual((process.wait(SOON), output.read_text(), list(store)), (0, "", keys))

    def test_a_lock_that_is_released_during_a_restart_becomes_free(self) -> None:
        options = "--bootstrap", "--data", str(self.directory / "data")
        peer = self.node(*options, "--sync", "always")
        with self.assertLogs("thrifty_p2p") as logged, Store(peer).lock("l", ttl=3600):
            self.kill(peer)
        self.assertIn("cannot release", logged.output[-1])
        store = Store(self.node(*options, at=peer))
        eventually("the key is deleted", lambda: "l" not in store)

    def test_a_contender_deletes_a_write_whose_reply_was_lost(self) -> None:
        store, write = self.start(), Router.write

        def lose_reply(router: Router, writes: list[object]) -> None:
            write(router, writes)
            raise Unavailable

        with patch.object(Router, "write", lose_reply):
            self.assertRaises(Unavailable, store.lock, "l", ttl=3600, timeout=0)
        eventually("the key is deleted", lambda: "l" not in store)

    def test_waiters_beyond_the_limit_on_watchers_keep_trying(self) -> None:
        peer = self.node("--bootstrap", "--max-connections", "20")
        store = Store(peer)
        with ThreadPoolExecutor(15) as pool, store.lock("l"):
            waiters = [pool.submit(lambda: Store(peer).lock("l", timeout=SOON).release()) for _ in range(15)]
            self.assertRaises(LockBusy, store.lock, "l", timeout=0.5)
        self.assertTrue(all(waiter.result() for waiter in waiters))

    @unittest.skipUnless(IS_LONG, "a long test")
    def test_a_lock_renews_itself_and_is_lost_in_time_when_its_node_hangs(self) -> None:
        lock = self.start().lock("l", ttl=4)
        self.assertFalse(lock.wait_until_lost(5))
        self.nodes[self.peer].send_signal(signal.SIGSTOP)
        self.assertTrue(lock.wait_until_lost(4))
        self.assertRaises(LockLost, lock.check)
        self.assertFalse(lock.release())

    @unittest.skipUnless(IS_LONG, "a long test")
    def test_connections_that_fail_unnoticed_cost_a_release_only_one_timeout(self) -> None:
        store, silent_ends = Store(*self.three()), []
        with store.lock("l", ttl=3600):
            store.status()
            for pool in store._peers._pools.values():
                for connection in pool._idle:
                    near, far = socket.socketpair()
                    self.addCleanup(far.close)
                    with near:
                        near.setblocking(False)
                        os.dup2(near.fileno(), connection._stream.socket.fileno())
                    silent_ends.append(far)
        used = [end for end in select.select(silent_ends, [], [], 0)[0] if end.recv(1)]
        self.assertEqual((len(used), "l" in store), (1, False))
