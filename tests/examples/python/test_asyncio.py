"""Tests `AsyncStore`, and that a cancelled call leaves no lock and no thread behind."""

from __future__ import annotations

import asyncio
import inspect
import os
import signal
import sys
import threading
import unittest
from collections.abc import Awaitable
from contextlib import suppress
from textwrap import dedent
from unittest.mock import patch

from nodes import SOON, Case, eventually

from thrifty_p2p import Conflict, LockBusy, LockLost, Store, Tls
from thrifty_p2p.aio import AsyncStore

PRELUDE = """
import asyncio, resource, signal, threading
from thrifty_p2p import Store
from thrifty_p2p.aio import AsyncStore
store = AsyncStore(Store())
"""


def threads(name: str) -> int:
    return sum(thread.name == f"thrifty_p2p {name}" for thread in threading.enumerate())


class AsyncTest(Case, unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.peer = self.node("--bootstrap")
        self.store = AsyncStore(Store(self.peer, text=True))

    async def times_out(self, call: Awaitable[object]) -> None:
        with self.assertRaises(asyncio.TimeoutError):
            await asyncio.wait_for(call, 0.1)

    def test_every_method_of_the_store_has_a_twin_with_the_same_arguments(self) -> None:
        for name in (name for name in vars(Store) if not name.startswith("_")):
            blocking, awaitable = (
                inspect.signature(getattr(it, name)).parameters for it in (Store, AsyncStore)
            )
            self.assertEqual(awaitable, blocking, name)

    async def test_reads_and_writes_can_be_awaited(self) -> None:
        store, pairs = self.store, {f"k{number:03}": "v" for number in range(300)}
        counts = await asyncio.gather(*(store.increment("n", 2) for _ in range(100)))
        self.assertEqual(sorted(counts), list(range(2, 202, 2)))
        version = await store.put("n", "text", if_version=await store.touch("n", 600), keep_ttl=True)
        self.assertTrue((await store.read("n")).expires_at)
        with self.assertRaises(Conflict):
            await store.delete("n", if_version=version + 1)
        await store.put_many(pairs)
        self.assertEqual({key: value async for key, value in store.items("k")}, pairs)
        self.assertEqual(await store.delete_many([key async for key in store.keys("k")]), 300)
        self.assertEqual((await store.get_many(["n", "k001"]), await store.get("k", 7)), (["text", None], 7))
        await store.write_atomically({"n": None, "m": "moved"}, if_versions={"n": version})
        self.assertEqual([entry.value for entry in await store.read_atomically(["n", "m"])], [None, "moved"])

    def passes(self, script: str) -> None:
        process, output = self.spawn(sys.executable, "-c", PRELUDE + dedent(script), peer=self.peer)
        self.assertEqual(process.wait(SOON), 0, output.read_text())
        self.assertNotIn("Traceback", output.read_text())
        self.assertNotIn("l", Store(self.peer))

    def test_more_tasks_than_descriptors_take_turns(self) -> None:
        self.passes("""
            async def add():
                async with store.lock("l"):
                    await store.put("n", str(int(await store.get("n", 0)) + 1))
            async def main():
                await asyncio.gather(*(add() for _ in range(200)))
            resource.setrlimit(resource.RLIMIT_NOFILE, (32, 32))
            asyncio.run(main())
        """)
        self.assertEqual(Store(self.peer)["n"], b"200")

    def test_a_program_exits_while_a_pending_task_holds_a_lock(self) -> None:
        self.passes("""
            async def hold():
                async with store.lock("l", ttl=3600):
                    loop.stop()
                    await asyncio.sleep(3600)
            loop = asyncio.new_event_loop()
            task = loop.create_task(hold())
            loop.run_forever()
        """)

    def test_an_event_loop_outlives_the_main_thread(self) -> None:
        self.passes("""
            def later():
                threading.main_thread().join()
                asyncio.run(store.get("k"))
            threading.Thread(target=later).start()
        """)

    async def test_a_busy_lock_and_a_lost_lock_raise(self) -> None:
        with self.assertRaises(LockLost):
            async with self.store.lock("l", ttl=6) as lock:
                with self.assertRaises(LockBusy):
                    await asyncio.create_task(self.store.lock("l", timeout=0.05))
                self.assertFalse(await lock.wait_until_lost(0.01))
                await self.store.delete("l")
                self.assertTrue(await lock.wait_until_lost(SOON))

    async def test_no_lock_stays_behind_whenever_its_task_is_cancelled(self) -> None:
        async def hold() -> None:
            async with self.store.lock("l", ttl=3600):
                await asyncio.sleep(0.002)

        # The tasks are kept, so that the garbage collector cannot help.
        tasks = []
        for step in range(200):
            tasks.append(asyncio.create_task(hold()))
            await asyncio.sleep(step / 20_000)
            while tasks[-1].cancel():
                await asyncio.sleep(0)
        eventually("the threads end", lambda: threads("lock") == 0)
        self.assertIsNone(await self.store.get("l"))

    async def test_a_cancelled_waiter_stops_waiting(self) -> None:
        async with self.store.lock("l"):
            await self.times_out(self.store.lock("l"))
            eventually("its thread ends", lambda: threads("lock") == 1)

    async def test_a_lock_that_a_cancelled_thread_takes_is_released(self) -> None:
        with self.assertLogs("thrifty_p2p") as logged:
            async with self.store.lock("l"):
                await self.times_out(asyncio.to_thread(Store(self.peer).lock, "l", ttl=3600))
            await asyncio.to_thread(
                eventually, "it is released", lambda: logged.output and not threads("lock")
            )
        self.assertIn("nothing refers to it", logged.output[0])
        self.assertIsNone(await self.store.get("l"))

    def test_a_lock_that_nothing_refers_to_stays_held_with_a_warning(self) -> None:
        self.passes("""
            import concurrent.futures, gc, logging, time
            blocking, warnings, is_cancelled = Store(), [], threading.Event()
            logging.getLogger("thrifty_p2p").addFilter(lambda record: warnings.append(record.getMessage()))
            def guard_itself():
                blocking.lock("cancelled job")
                is_cancelled.wait()
            async def main():
                await store.lock("awaited")
                await asyncio.to_thread(blocking.lock, "delivered")
                job = asyncio.get_running_loop().run_in_executor(None, guard_itself)
                await store.wait_for_change("cancelled job", 0)
                job.cancel()
                is_cancelled.set()
            blocking.lock("l")
            threading.Thread(target=blocking.lock, args=["thread"]).start()
            concurrent.futures.ThreadPoolExecutor().submit(blocking.lock, "pool").result()
            asyncio.run(main())
            while len(warnings) < 6:
                gc.collect()
                time.sleep(0.05)
            assert all("stays held" in warning for warning in warnings), warnings
            assert blocking.count() == 6
        """)

    async def test_a_watch_loses_nothing_when_its_waits_are_cancelled(self) -> None:
        changes, seen = self.store.watch_prefix("k"), []
        for number in range(50):
            await self.store.put(f"k{number}", "v")
            waiting = asyncio.ensure_future(changes.__anext__())
            await asyncio.sleep(number / 20_000)
            waiting.cancel()
            with suppress(asyncio.CancelledError):
                seen.append((await waiting).key)
        while len(seen) < 50:
            seen.append((await asyncio.wait_for(changes.__anext__(), SOON)).key)
        self.assertEqual(len(set(seen)), 50)
        self.assertEqual([entry.value async for entry in self.store.watch("k1", timeout=0.05)], ["v"])

    async def test_a_cancellation_ends_a_call_to_a_node_that_hangs(self) -> None:
        def file(name: str) -> str:
            return os.path.join(os.environ["CERTIFICATES"], name)

        options = "--tls-cert", file("node.pem"), "--tls-key", file("node.key"), "--tls-ca", file("ca.pem")
        identity = Tls(file("client.pem"), file("client.key"), file("ca.pem"))
        for peer, tls in ((self.peer, None), (self.node("--bootstrap", *options), identity)):
            store = AsyncStore(Store(peer, tls=tls))
            await store.put("k", "v")
            self.nodes[peer].send_signal(signal.SIGSTOP)
            with patch("thrifty_p2p._router.WAIT_MARGIN", 10 * SOON):
                await self.times_out(store.wait_for_change("missing", 0))
                eventually("the thread ends", lambda: threads("wait") == 0)
            self.nodes[peer].send_signal(signal.SIGCONT)
            self.assertEqual(await store.get("k"), b"v")

    def test_ctrl_c_ends_a_program_that_watches_and_releases_its_lock(self) -> None:
        script = """if True:
            signal.signal(signal.SIGINT, signal.default_int_handler)
            async def main():
                async with store.lock("l", ttl=3600):
                    async for entry in store.watch("k"):
                        print("watching", flush=True)
            asyncio.run(main())
        """
        process, output = self.spawn(sys.executable, "-c", PRELUDE + script, peer=self.peer)
        eventually("it watches", output.read_text)
        process.send_signal(signal.SIGINT)
        self.assertEqual(process.wait(SOON), -signal.SIGINT, output.read_text())
        self.assertNotIn("l", Store(self.peer))
