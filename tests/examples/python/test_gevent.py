"""Tests locks, watches and timeouts in programs that gevent has patched."""

from __future__ import annotations

import sys
import unittest
from importlib.util import find_spec
from textwrap import dedent

from nodes import SOON, Case

PRELUDE = """
from gevent import monkey
monkey.patch_all()
import gevent, os, sys, threading, time
from thrifty_p2p import LockLost, Store
store = Store(text=True)
"""


@unittest.skipUnless(find_spec("gevent"), "needs the package gevent")
class GeventTest(Case):
    def passes(self, script: str, prelude: str = PRELUDE) -> None:
        peer = self.node("--bootstrap")
        process, output = self.spawn(sys.executable, "-c", prelude + dedent(script), peer=peer)
        self.assertEqual((process.wait(SOON), output.read_text()), (0, ""))

    def test_a_forked_child_leaves_its_parents_holder_and_waiter_alone(self) -> None:
        self.passes("""
            def wait():
                try:
                    return store.lock("l").release()
                except LockLost:
                    return "inherited"

            with store.lock("l", ttl=6) as lock:
                waiter = gevent.spawn(wait)
                time.sleep(0.2)
                if (child := os.fork()) == 0:
                    assert waiter.get() == "inherited" and not lock.is_held
                    for _ in range(2):
                        assert store.wait_for_change("l", store.read("l").version).value
                    sys.exit()
                assert os.waitpid(child, 0)[1] == 0 and not waiter.ready()
            assert waiter.get() is True
        """)

    def test_a_watch_goes_on_in_both_processes_after_a_fork(self) -> None:
        self.passes("""
            watcher = gevent.spawn(store.wait_for_change, "k", 0)
            time.sleep(0.2)
            if (child := os.fork()) == 0:
                store["k"] = "v"
            assert watcher.get(timeout=5).value == "v"
            assert child == 0 or os.waitpid(child, 0)[1] == 0
        """)

    def test_no_lock_stays_behind_whenever_a_timeout_strikes(self) -> None:
        self.passes("""
            def contend():
                for step in range(50):
                    with gevent.Timeout(step / 5000, False), store.lock("l", ttl=3600):
                        time.sleep(0.001)

            gevent.joinall([gevent.spawn(contend) for _ in range(4)], raise_error=True)
            while any(thread.name == "thrifty_p2p lock" for thread in threading.enumerate()):
                time.sleep(0.01)
            assert "l" not in store
        """)

    def test_a_connection_opens_although_every_caller_times_out_first(self) -> None:
        script = """
            import socket
            connect = socket.create_connection
            socket.create_connection = lambda *to: time.sleep(0.3) or connect(*to)
            store.close()
            while not gevent.with_timeout(0.1, store.put, "k", "v", timeout_value=0):
                pass
        """
        self.passes(script)
        self.passes(script, PRELUDE.replace("patch_all()", "patch_all(thread=False)"))
