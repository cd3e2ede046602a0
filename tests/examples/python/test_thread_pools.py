"""Tests what becomes of a lock that an asynchronous program takes in a thread pool."""

from __future__ import annotations

import sys
import unittest
from importlib.util import find_spec
from textwrap import dedent

from nodes import SOON, Case

PRELUDE = """
import anyio, asyncio, gc, logging, threading, time
from anyio.to_thread import run_sync
from thrifty_p2p import Store
store, warnings = Store(), []
logging.getLogger("thrifty_p2p").addFilter(lambda record: warnings.append(record.getMessage()))
gc.disable()  # an idle program does not collect its garbage either

async def warns(text):
    while not warnings:
        await anyio.sleep(0.02)
    assert text in warnings[0], warnings
    warnings.clear()

async def is_released():
    await warns("its caller has given up")
    store.lock("l").release()

async def abandon(job):
    with anyio.CancelScope() as scope:
        def cancel_and_run():
            anyio.from_thread.run_sync(scope.cancel)
            return job()
        await run_sync(cancel_and_run, abandon_on_cancel=True)
"""


@unittest.skipUnless(find_spec("anyio") and find_spec("trio"), "needs the packages anyio and trio")
class ThreadPoolTest(Case):
    def passes(self, script: str, backends: tuple[str, ...] = ("asyncio", "trio")) -> None:
        for backend in backends:
            with self.subTest(backend):
                peer = self.node("--bootstrap")
                program = f"{PRELUDE}{dedent(script)}anyio.run(main, backend={backend!r})"
                process, output = self.spawn(sys.executable, "-c", program, peer=peer)
                self.assertEqual((process.wait(SOON), output.read_text()), (0, ""))

    def test_a_lock_is_released_if_its_caller_was_cancelled_while_it_waited(self) -> None:
        self.passes("""
            async def main():
                with store.lock("l"):
                    await abandon(lambda: store.lock("l", ttl=3600))
                await is_released()
        """)

    def test_a_lock_is_released_if_its_caller_is_cancelled_just_before_or_after_it_arrives(self) -> None:
        script = """
            async def main():
                loop = asyncio.get_running_loop()
                for in_thread in run_sync, asyncio.to_thread:
                    for has_arrived in False, True:
                        may_return = threading.Event()
                        def job():
                            lock = store.lock("l", ttl=3600)
                            loop.call_soon_threadsafe(cancel)
                            may_return.wait()
                            return lock
                        def cancel():
                            if not has_arrived:
                                task.cancel()
                            queued = len(loop._ready)
                            may_return.set()
                            # Block the loop until the thread has queued its result.
                            while len(loop._ready) == queued:
                                time.sleep(0.01)
                            loop.call_soon(task.cancel)
                        task = asyncio.create_task(in_thread(job))
                        await asyncio.wait([task])
                        assert task.cancelled()
                        del task
                        await is_released()
        """
        self.passes(script, ("asyncio",))

    def test_a_lock_that_has_reached_its_caller_stays_held(self) -> None:
        self.passes("""
            async def main():
                with anyio.CancelScope() as scope:
                    await run_sync(store.lock, "l", abandon_on_cancel=True)
                    scope.cancel()
                    await anyio.sleep_forever()
                gc.collect()
                await warns("stays held")
                assert "l" in store
        """)

    def test_a_job_that_guards_itself_keeps_its_lock_although_its_caller_was_cancelled(self) -> None:
        self.passes("""
            def guard_itself():
                store.lock("l")
            async def main():
                with store.lock("l"):
                    await abandon(guard_itself)
                await warns("stays held")
                assert "l" in store
        """)
