"""Tests that the client recovers although its callers give up, and that they do not wait for it."""

from __future__ import annotations

import asyncio
import gc
import signal
import socket
import threading
import time
from contextlib import suppress
from functools import partial
from typing import Any
from unittest.mock import patch

from nodes import SOON, Case, eventually

from thrifty_p2p import Store, Unavailable
from thrifty_p2p._claim import Claim
from thrifty_p2p.aio import AsyncStore
from thrifty_p2p.gen.diststore.Store import Client

PATIENCE = 0.1  # seconds; a call gives up before it would probe its node
CONNECT = socket.create_connection


def reads_before_alarm(store: Store[bytes], key: str) -> bool:
    def ring(*_: object) -> None:
        raise TimeoutError  # the same class as the timeout of a socket

    signal.signal(signal.SIGALRM, ring)
    with suppress(TimeoutError):
        try:
            signal.setitimer(signal.ITIMER_REAL, PATIENCE)
            store.get(key)
            return True
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
    return False


def reads_before_cancellation(store: Store[bytes], key: str) -> bool:
    with suppress(asyncio.TimeoutError):
        asyncio.run(asyncio.wait_for(AsyncStore(store).get(key), PATIENCE))
        return True
    return False


def reads_before_own_timeout(store: Store[bytes], key: str) -> bool:
    with suppress(Unavailable), patch.object(store._router, "_timeout", PATIENCE):
        store.get(key)
        return True
    return False


READERS = reads_before_alarm, reads_before_cancellation, reads_before_own_timeout


class DeadlineTest(Case):
    def test_impatient_callers_leave_a_node_that_hangs(self) -> None:
        names = self.three()
        hangs = Store(names[0]).owner("k")
        stores = [Store(hangs) for _ in READERS]
        for store in stores:
            store.get("k")
        self.nodes[hangs].send_signal(signal.SIGSTOP)
        for reads, store in zip(READERS, stores):
            eventually(reads.__name__, partial(reads, store, "k"))

    def test_a_connection_opens_although_no_caller_waits_for_long_enough(self) -> None:
        def connect(*arguments: Any) -> socket.socket:
            time.sleep(3 * PATIENCE)
            return CONNECT(*arguments)

        store = Store(self.node("--bootstrap"))
        with patch("socket.create_connection", connect):
            for reads in READERS:
                store.close()
                eventually(reads.__name__, partial(reads, store, "k"))

    def test_a_name_lookup_may_take_longer_than_an_attempt(self) -> None:
        def connect(*arguments: Any) -> socket.socket:
            time.sleep(0.6)
            return CONNECT(*arguments)

        node = self.node("--bootstrap")
        with patch("socket.create_connection", connect), patch("thrifty_p2p._peers.QUESTION_TIMEOUT", 0.4):
            self.assertIn(node, Store(node, node.replace("127.0.0.1", "localhost")).members())

    def test_the_ring_is_fetched_although_no_caller_waits_for_long_enough(self) -> None:
        def topology(client: Client) -> object:
            time.sleep(3 * PATIENCE)
            return fetch(client)

        store, fetch = Store(self.node("--bootstrap")), Client.topology
        with patch.object(Client, "topology", topology):
            eventually(
                "the ring is known",
                lambda: reads_before_cancellation(store, "k") and store._router.feature_level,
            )

    def test_a_node_does_not_count_as_failed_because_a_caller_gives_up(self) -> None:
        store = Store(self.node("--bootstrap"))
        with patch.object(Client, "send_fetch"), patch("thrifty_p2p._peers.QUESTION_TIMEOUT", SOON):
            for reads in READERS:
                self.assertFalse(reads(store, "k"))
                self.assertEqual(store._peers._failed_at, {}, reads.__name__)

    def test_cancelled_writes_share_a_few_connection_attempts_and_are_never_sent(self) -> None:
        store, may_connect = Store(self.node("--bootstrap")), threading.Event()
        self.addCleanup(may_connect.set)
        opened: list[socket.socket] = []

        def connect(*arguments: Any) -> socket.socket:
            opened.append(connected := CONNECT(*arguments))
            may_connect.wait()
            return connected

        async def write() -> None:
            calls = (asyncio.wait_for(AsyncStore(store).put("k", "v"), PATIENCE) for _ in range(100))
            await asyncio.gather(*calls, return_exceptions=True)

        store.close()
        with patch("socket.create_connection", connect):
            for _ in range(3):
                asyncio.run(write())
        self.assertLess(len(opened), 16)
        store.close()
        may_connect.set()
        eventually("the connections are closed", lambda: all(it.fileno() < 0 for it in opened))
        self.assertNotIn("k", store)

    def test_an_interrupted_status_does_not_wait_for_the_other_nodes(self) -> None:
        store = Store(self.node("--bootstrap"))
        is_called, may_answer, waits = threading.Event(), threading.Event(), []
        self.addCleanup(may_answer.set)

        def call(name: str, *_: object, **__: object) -> None:
            if name == "interrupted":
                is_called.wait()
                raise KeyboardInterrupt
            is_called.set()
            waits.append(may_answer.wait(SOON))

        members = patch.object(store, "members", return_value=["interrupted", "hangs"])
        with members, patch.object(store._peers, "call", call):
            self.assertRaises(KeyboardInterrupt, store.status)
        self.assertEqual(waits, [])

    def test_a_cancelled_block_does_not_wait_for_the_release_of_its_lock(self) -> None:
        peer = self.node("--bootstrap")
        store = Store(peer)

        async def cancelled() -> None:
            async with AsyncStore(store).lock("a", ttl=3600):
                with store.lock("b", ttl=3600):
                    self.nodes[peer].send_signal(signal.SIGSTOP)
                    raise asyncio.CancelledError

        with patch("thrifty_p2p._lease.log") as log:
            self.assertRaises(asyncio.CancelledError, asyncio.run, cancelled())
            log.warning.assert_not_called()  # a release that has run out of time would warn
        self.nodes[peer].send_signal(signal.SIGCONT)
        with patch("thrifty_p2p._lease.RELEASE_TIMEOUT", SOON):
            for name in "ab":
                self.assertTrue(store.lock(name, timeout=0).release())

    def test_a_caller_who_cannot_wait_lets_the_release_of_an_abandoned_lock_finish(self) -> None:
        store, delete = Store(self.node("--bootstrap")), Claim.delete

        def delete_slowly(claim: Claim, version: int) -> bool:
            time.sleep(0.5)
            return delete(claim, version)

        async def cancelled() -> None:
            with store.lock("a", ttl=3600):
                raise asyncio.CancelledError

        with patch.object(Claim, "delete", delete_slowly), patch("thrifty_p2p._lease.RELEASE_TIMEOUT", SOON):
            self.assertRaises(asyncio.CancelledError, asyncio.run, cancelled())
            gc.collect()
            self.assertTrue(store.lock("a", timeout=0).release())
