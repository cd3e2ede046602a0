"""Tests that `Store` behaves as the guide describes while all nodes are up."""

from __future__ import annotations

import os
import pickle
import re
import ssl
import sys
import time
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

from nodes import GUIDE, SOON, Case, eventually, examples_of

from thrifty_p2p import Conflict, Entry, LockLost, Refused, Store, Tls, Unavailable
from thrifty_p2p.address import given_peers
from thrifty_p2p.gen.diststore.ttypes import KeyRange, PairPage


class StoreTest(Case):
    def test_the_examples_of_the_guide_print_their_comments(self) -> None:
        peer = self.three()[0]
        for example in examples_of(GUIDE)[:2]:
            process, output = self.spawn(sys.executable, "-c", example, peer=peer)
            process.wait(SOON)
            self.assertEqual(output.read_text().splitlines(), re.findall(r"print.*# (.*)", example))

    def test_any_bytes_come_back_and_an_empty_value_is_one(self) -> None:
        node = self.node("--bootstrap")
        store, text = Store(node), Store(node, text=True)
        store[""] = ""
        store[Path(os.fsdecode(b"\xff"))] = "é"
        self.assertEqual(list(store.items()), [(b"", b""), (b"\xff", b"\xc3\xa9")])
        self.assertEqual([text[key] for key in text], ["", "é"])
        store["photo"] = b"\xff"
        self.assertRaisesRegex(UnicodeDecodeError, "key 'photo'", text.get, "photo")
        self.assertRaisesRegex(UnicodeDecodeError, "key 'photo'", text.read, "photo")
        self.assertRaisesRegex(UnicodeDecodeError, "key 'photo'", text.get_many, ["", "photo"])
        self.assertIn("", store)
        del store[""]
        self.assertEqual((store.get(""), store.get("", 7), "" in store), (None, 7, False))
        self.assertRaises(KeyError, store.__getitem__, "")
        self.assertRaises(KeyError, store.__delitem__, "")

    def test_counters_touches_and_writes_that_keep_the_expiry(self) -> None:
        store = Store(self.node("--bootstrap"))
        self.assertEqual([store.increment("n", ttl=600), store.increment("n", -3, ttl=1e6)], [1, -2])
        store.put("n", "text", keep_ttl=True)
        entry = store.read("n")
        self.assertAlmostEqual(entry.expires_at or 0, time.time() + 600, delta=300)
        self.assertRaisesRegex(Refused, "not a signed 64-bit", store.increment, "n")
        renewed = store.touch("n", None, if_version=entry.version)
        self.assertEqual(store.read("n"), Entry(b"text", renewed, None))
        self.assertRaises(Conflict, store.touch, "n", 5, if_version=entry.version)
        self.assertEqual(store.touch("missing", 5), 0)
        self.assertRaises(Conflict, store.touch, "missing", 5, if_version=0)
        self.assertRaises(TypeError, store.increment, "n", 1.5)
        self.assertRaises(ValueError, store.increment, "n", 2**63)
        self.assertRaises(ValueError, store.put, "n", "", ttl=5, keep_ttl=True)

    def test_values_of_the_largest_size_come_in_several_replies(self) -> None:
        store, value = Store(self.node("--bootstrap")), bytes(range(256)) * 65536
        store.put_many({"a": value, "b": value})
        self.assertTrue(store.get_many(["a", "none", "b"]) == [value, None, value])

    def test_more_keys_than_fit_into_a_call_are_written_listed_and_deleted(self) -> None:
        store, keys = Store(self.three()[0]), [b"k%04d" % number for number in range(600)]
        store.put_many([(keys[0], b"replaced"), (b"other", b""), *zip(keys, keys)])
        self.assertEqual(store.get_many(keys), keys)
        whole_page = store.page
        with patch.object(
            store, "page", side_effect=lambda *where: whole_page(where[0], where[1], 250)
        ) as page:
            self.assertEqual((list(store.keys("k")), page.call_count), (keys, 3))
        self.assertEqual(store.delete_many([*keys[:50], b"none"]), 50)
        self.assertEqual(store.count("k00"), 50)

    def test_a_write_depends_on_a_version_and_a_value_expires(self) -> None:
        store = Store(self.node("--bootstrap"))
        version = store.put("a", "1", if_version=0, ttl=timedelta(hours=1))
        self.assertAlmostEqual(store.read("a").expires_at or 0, time.time() + 3600, delta=SOON)
        with self.assertRaises(Conflict) as raised:
            store.put("a", "2", if_version=0)
        self.assertEqual(pickle.loads(pickle.dumps(raised.exception)).version, version)
        self.assertRaises(Conflict, store.delete, "a", if_version=version + 1)
        store.put("a", "3", if_version=version, ttl=0.0001)
        eventually("it has expired", lambda: store.read("a") == Entry(None, 0, None))
        self.assertRaisesRegex(Conflict, "has no value", store.put, "a", "4", if_version=version)

    def test_a_transaction_writes_all_keys_or_none(self) -> None:
        store = Store(self.node("--bootstrap", "--max-value", "100"))
        store.write_atomically({"a": "1", "b": "2"}, if_versions={"a": 0}, ttl=600)
        a, b, c = store.read_atomically(["a", "b", "c"])
        self.assertEqual((a.value, b.value, c), (b"1", b"2", Entry(None, 0, None)))
        self.assertTrue(a.expires_at)
        with self.assertRaises(Conflict) as raised:
            store.write_atomically({"c": "3"}, if_versions={"a": a.version, "b": b.version + 1})
        self.assertEqual((raised.exception.key, raised.exception.version), (b"b", b.version))
        self.assertRaisesRegex(Refused, "101 bytes", store.write_atomically, {"c": "3", "d": "v" * 101})
        self.assertEqual(list(store), [b"a", b"b"])
        store.write_atomically({"a": None, "c": "3"}, if_versions={"a": a.version})
        self.assertEqual(list(store), [b"b", b"c"])

    def test_a_transaction_is_refused_once_its_lock_is_lost(self) -> None:
        store = Store(self.node("--bootstrap"))
        with self.assertRaises(LockLost), store.lock("leader") as lock:
            store.write_atomically({"a": "1"}, if_held=lock)
            store.put("leader", "another process")
            store.write_atomically({"a": "2"}, if_held=lock)
        self.assertEqual(store.get("a"), b"1")

    def test_what_is_wrong_is_named_and_writes_nothing(self) -> None:
        store: Any = Store(self.node("--bootstrap", "--max-value", "10"))
        self.assertRaisesRegex(TypeError, "a key must be str or bytes, not int: 7", store.get, 7)
        self.assertRaisesRegex(TypeError, "value must be str or bytes, not NoneType", store.put, "a", None)
        for listing in store.keys, store.items:
            self.assertRaisesRegex(TypeError, "a prefix must be str or bytes", listing, 1)
        self.assertRaisesRegex(TypeError, "not one key", store.delete_many, "abc")
        self.assertRaisesRegex(TypeError, "ttl", store.put, "a", "", ttl="10m")
        self.assertRaisesRegex(TypeError, "if_version", store.put, "a", "", if_version="1")
        self.assertRaisesRegex(ValueError, "ttl", store.put, "a", "", ttl=0)
        self.assertRaisesRegex(ValueError, "65531", store.put, "k" * 65532, "")
        self.assertRaisesRegex(Refused, "11 bytes", store.put, "a", "v" * 11)
        self.assertEqual(list(store), [])

    def test_a_peer_without_a_port_is_at_9900(self) -> None:
        names = ["a:9900", "b:1", "::1:9900", "::1:9900", "::1:2"]
        self.assertEqual(given_peers(["a, b:1", "::1", "[::1]", "[::1]:2"]), names)
        for wrong in ["a:", ":1", "a:0", "a:65536", "http://a:1", "a,,b", "9901"]:
            self.assertRaisesRegex(ValueError, "invalid peer", given_peers, [wrong])

    def test_a_store_is_found_among_the_nodes_of_this_host(self) -> None:
        names = [self.node("--bootstrap", command=command) for command in ("location", "storeserver")]
        ports = [int(name.split(":")[1]) for name in names]
        with patch("thrifty_p2p._peers.PROBED", ports), patch("thrifty_p2p._peers.PROBE_TIMEOUT", SOON):
            self.assertEqual(Store().owner("a"), names[1])
        self.assertRaisesRegex(Unavailable, "is a locator.Locator, not a diststore.Store", Store, names[0])

    def test_a_certificate_needs_the_authority_and_not_the_address(self) -> None:
        def files(name: str) -> list[str]:
            return [
                f"{os.environ['CERTIFICATES']}/{file}" for file in (f"{name}.pem", f"{name}.key", "ca.pem")
            ]

        cert, key, ca = files("node")
        node = self.node(
            "--bootstrap", "--tls-cert", cert, "--tls-key", key, "--tls-ca", ca, at="127.0.0.2:0"
        )
        store = Store(node, tls=Tls(*files("client")))
        store["b"] = "banana"
        self.assertEqual(pickle.loads(pickle.dumps(store))["b"], b"banana")
        self.assertRaisesRegex(Unavailable, "--http port.*if the node uses TLS", Store, node)
        self.assertRaisesRegex(
            Unavailable, "without TLS", Store, self.node("--bootstrap"), tls=Tls(cert, key, ca)
        )
        cert, key, _ = files("client")
        for distrusting in Tls(cert, key, ca=cert), ssl.create_default_context(cafile=ca):
            self.assertRaisesRegex(Unavailable, "trusted TLS connection", Store, node, tls=distrusting)

    def test_items_show_one_instant_and_start_again_when_a_node_joins(self) -> None:
        first = self.node("--bootstrap")
        store = Store(first, text=True)
        keys, read_page = [f"key{number:02}" for number in range(60)], store._pair_page

        def items_during(change: Callable[[], object]) -> list[tuple[str, str]]:
            """Lists items of several pages, and makes a change after the first."""
            store.put_many(dict.fromkeys(keys, "o" * 100_000))
            changes = [change]

            def read_and_change(wanted: KeyRange) -> PairPage:
                page = read_page(wanted)
                while changes:
                    changes.pop()()
                return page

            with patch.object(store, "_pair_page", read_and_change):
                return [(key, value[0]) for key, value in store.items("key")]

        def overwrite() -> None:
            store.put_many(dict.fromkeys(keys, "n"))

        def overwrite_and_join() -> None:
            overwrite()
            self.join(first)

        self.assertEqual(items_during(overwrite), [(key, "o") for key in keys])
        self.assertEqual(items_during(overwrite_and_join), [(key, "n") for key in keys])
