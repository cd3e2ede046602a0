"""Tests that `Store` keeps working when nodes and connections fail, or reports why it cannot."""

from __future__ import annotations

import multiprocessing
import signal
import socket
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from typing import Any
from unittest.mock import Mock, patch

from nodes import IS_LONG, SOON, Case, eventually

from thrifty_p2p import Conflict, RefusalKind, Refused, Store, Unavailable
from thrifty_p2p._connection import Connection, Stream
from thrifty_p2p.gen.diststore import ttypes
from thrifty_p2p.gen.diststore.Store import Client
from thrifty_p2p.gen.diststore.ttypes import NodeStats


class FailureTest(Case):
    def test_forked_workers_and_threads_lose_no_write_while_a_node_is_killed(self) -> None:
        nodes = self.three()
        store = Store(Store(nodes[0]).owner("count"), text=True)
        store["count"] = "0"
        fork = multiprocessing.get_context("fork")
        written, counted, is_over = fork.RawArray("i", 12), fork.RawArray("i", 12), fork.RawValue("b")

        def work(worker: int) -> None:
            while not is_over.value:
                key = f"key {worker} {written[worker]}"
                store[key] = f"of {key}"
                assert store[key] == f"of {key}", key
                entry = store.read("count")
                with suppress(Conflict, Refused):
                    store.put("count", str(int(entry.value or "") + 1), if_version=entry.version)
                    counted[worker] += 1
                written[worker] += 1

        def all_go_on() -> None:
            before = list(written)
            eventually("all go on", lambda: all(new > old + 10 for new, old in zip(written, before)))

        processes = [fork.Process(target=work, args=(worker,), daemon=True) for worker in range(4)]
        for process in processes:
            process.start()
        with ThreadPoolExecutor(8) as pool:
            threads = pool.map(work, range(4, 12))
            try:
                all_go_on()
                self.kill(store.owner("count"))
                all_go_on()
            finally:
                is_over.value = True
                list(threads)
        for process in processes:
            process.join(SOON)
            self.assertEqual(process.exitcode, 0)
        keys = [f"key {worker} {number}" for worker in range(12) for number in range(written[worker])]
        self.assertEqual(dict(store.items("key ")), {key: f"of {key}" for key in keys})
        self.assertEqual(int(store["count"]), sum(counted))
        self.assertFalse(store.status().is_safe)

    def test_a_write_whose_reply_is_lost_takes_effect_once(self) -> None:
        store, receive, replies = Store(self.node("--bootstrap")), Client.recv_write_many, count()

        def lose_the_first(client: Client) -> object:
            reply = receive(client)
            if next(replies) == 0:
                raise ConnectionResetError
            return reply

        with patch.object(Client, "recv_write_many", lose_the_first):
            version = store.put("a", "1", if_version=0)
        self.assertEqual(store.read("a").version, version)
        self.assertGreater(next(replies), 1)

    def test_the_reply_to_an_interrupted_call_is_not_taken_for_the_next_one(self) -> None:
        store = Store(self.node("--bootstrap"))
        store.put_many({"a": "apple", "b": "banana"})
        with patch.object(Stream, "read", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, store.get, "a")
        self.assertEqual(store["b"], b"banana")

    def test_a_port_where_nothing_listens_is_named_at_once_and_called_again_later(self) -> None:
        node = self.node("--bootstrap", at="127.0.39.1:0")  # no other test takes ports of this address
        store = Store(node)
        store["a"] = "apple"
        self.kill(node)
        with patch("thrifty_p2p._peers.pause", side_effect=AssertionError("it waits")):
            self.assertRaisesRegex(Unavailable, f"^nothing listens at {node}$", Store, node)
        self.assertRaisesRegex(Unavailable, f"^nothing listens at {node}$", store.get, "a")
        self.node("--bootstrap", at=node)
        self.assertIsNone(store.get("a"))

    def test_a_peer_that_restarts_into_another_network_is_not_followed(self) -> None:
        first = self.node("--bootstrap", at="127.0.39.2:0")
        second, store = self.node("-h", first), Store(first)
        eventually("both are known", lambda: len(store.members()) == 2)
        self.kill(first)
        eventually("it is gone", lambda: first not in Store(second).members())
        self.node("--bootstrap", at=first)
        store.close()
        self.assertEqual(list(store.members()), [second])

    def test_a_former_member_is_found_when_all_known_nodes_are_gone(self) -> None:
        first = self.node("--bootstrap", "--replicas", "2")
        second, store = self.node("-h", first, at="127.0.39.3:0"), Store(first, timeout=5)
        eventually("both are known", lambda: len(store.members()) == 2)
        self.kill(second)
        eventually("it is gone", lambda: second not in store.members())
        self.node("-h", first, at=second)
        eventually("it has its keys", lambda: Store(second).status().is_safe)
        self.kill(first)
        self.assertIn(second, store.members())

    def test_a_store_is_not_safe_while_a_node_does_not_know_its_replicas_yet(self) -> None:
        store = Store(self.node("--bootstrap"))
        joining = NodeStats(keys=0, bytes=0, serving=False, silent=[])
        with patch.object(Client, "stats", return_value=joining):
            self.assertFalse(store.status().is_safe)

    def test_the_status_counts_spare_votes_as_well_as_spare_copies(self) -> None:
        # Without a data directory, the last node on this host would need no majority.
        first = self.node("--bootstrap", "--data", str(self.directory / "data"))
        for _ in range(2):
            self.node("-h", first)
        store = Store(first)
        eventually("the store is safe", lambda: store.status().is_safe)
        status = store.status()
        self.assertEqual((status.safe_deaths, status.failures_tolerated), (2, 1))

    def test_a_silent_peer_is_given_up(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            peer = f"127.0.0.1:{silent.getsockname()[1]}"
            self.assertRaisesRegex(Unavailable, f"{peer} did not answer", Store, peer, timeout=0.2)

    @unittest.skipUnless(IS_LONG, "a long test")
    def test_a_short_timeout_leaves_time_for_a_second_attempt(self) -> None:
        store, send, calls = Store(self.node("--bootstrap"), timeout=5), Client.send_write_many, count()
        with patch.object(Client, "send_write_many", lambda *call: next(calls) and send(*call)):
            store["a"] = "apple"
        self.assertGreater(next(calls), 1)

    @unittest.skipUnless(IS_LONG, "a long test")
    def test_a_write_goes_on_when_its_primary_hangs(self) -> None:
        store = Store(self.three()[0])
        store["a"] = "apple"
        self.nodes[store.owner("a")].send_signal(signal.SIGSTOP)
        store["a"] = "apricot"
        self.assertEqual(store["a"], b"apricot")

    def test_a_call_leaves_a_hanging_primary_long_before_its_timeout(self) -> None:
        names = self.three()
        stores = [Store(names[0]) for _ in range(3)]
        for store in stores:
            store["a"] = "apple"
        hangs = stores[0].owner("a")
        self.nodes[hangs].send_signal(signal.SIGSTOP)
        # Only the probes can end an attempt at the hanging node before the whole call times out. The large
        # value fills the socket, so that its client is still sending when it has to leave.
        with (
            patch.multiple("thrifty_p2p._router", ATTEMPT_TIMEOUT=SOON, DETECTION=SOON),
            ThreadPoolExecutor() as pool,
        ):
            read = pool.submit(stores[0].get, "a")
            small = pool.submit(stores[1].put, "a", "apricot")
            large = pool.submit(stores[2].put, "a", bytes(8 * 1024 * 1024))
            self.assertIsNotNone(read.result())
            self.assertNotEqual(small.result(), large.result())

    def test_a_call_stays_with_a_slow_node_unless_another_node_is_better(self) -> None:
        store, send = Store(self.three()[0]), Client.send_fetch
        store["a"] = "apple"
        # Either the node passes its probes, or all nodes fail them.
        for serves in (True, False):
            timers: list[threading.Timer] = []

            def send_late(client: Client, key: bytes, timers: list[threading.Timer] = timers) -> None:
                timers.append(threading.Timer(0.7, send, (client, key)))
                timers[-1].start()

            probe = patch("thrifty_p2p._peers.Peers._serves", return_value=serves)
            with probe as probed, patch.object(Client, "send_fetch", send_late):
                self.assertEqual(store["a"], b"apple")
            probed.assert_called()
            self.assertEqual(len(timers), 1)

    def test_calls_go_on_at_other_nodes_when_a_node_refuses_them_all(self) -> None:
        first = self.node("--bootstrap", "--max-value", "9000")
        self.join(first, "--max-value", "9000")
        refuses = Store(first).owner("a")
        writer, reader, oversized = Store(refuses), Store(refuses), Store(refuses)
        for store in (writer, reader, oversized):
            store.get("a")
            store.close()
        connect = Connection.__init__

        def connect_and_refuse(node: Connection, name: str, *arguments: Any) -> None:
            connect(node, name, *arguments)
            if name == refuses:
                refuse = Mock(side_effect=ttypes.Refused("out of service", ttypes.RefusalKind.UNAVAILABLE))
                for method in ("topology", "fetch", "write_many", "list_keys"):
                    setattr(node.stub, method, refuse)

        with patch.object(Connection, "__init__", connect_and_refuse):
            # The first node's refusal did nothing, so the second node's refusal is definite.
            with self.assertRaises(Refused) as raised:
                oversized["a"] = bytes(9001)
            self.assertEqual(raised.exception.kind, RefusalKind.OVER_LIMIT)
            writer["a"] = "apple"
            self.assertEqual(reader["a"], b"apple")
            self.assertEqual(list(Store(refuses).keys()), [b"a"])

    def test_events_go_on_at_a_node_that_has_joined_meanwhile(self) -> None:
        first = self.node("--bootstrap")
        store = Store(first)
        events = store.events()
        second = self.node("-h", first)
        self.assertIn(("joined", second), ((event.kind, event.location) for event in events))
        self.kill(first)
        self.assertIn(second, next(event.text for event in events if event.kind == "gap"))
