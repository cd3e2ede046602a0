"""Tests that watches deliver what the guide describes, in Python and in the shell."""

from __future__ import annotations

import json
import os
from pathlib import Path

from nodes import SOON, Case, eventually

from thrifty_p2p import Entry, Store


class WatchTest(Case):
    def test_watches_deliver_writes_deletions_and_expiry_and_outlast_a_node(self) -> None:
        store = Store(*self.three(), text=True)
        store.put_many({"app/a": "1", "other": "1"})
        states, changes = store.watch("app/a", timeout=SOON), store.watch_prefix("app/", timeout=SOON)

        def expect(value: str | None) -> None:
            change = next(changes)
            self.assertEqual((change.key, change.value, next(states).value), ("app/a", value, value))

        expect("1")
        self.kill(store.owner("app/a"))
        store["app/a"] = "2"
        expect("2")
        del store["app/a"]
        expect(None)
        store["app/a"] = "3"
        expect("3")
        store.put("app/a", "3", ttl=0.1)
        self.assertIn(None, (change.value for change in changes))
        self.assertIn(Entry(None, 0, None), states)

    def test_a_timeout_ends_a_watch_and_wrong_arguments_fail_at_once(self) -> None:
        store = Store(self.node("--bootstrap"))
        version = store.put("a", "1")
        self.assertEqual(store.wait_for_change("a", version, 0.05).version, version)
        self.assertEqual(store.wait_for_change("a", 0).value, b"1")
        self.assertEqual([state.value for state in store.watch("a", timeout=0.05)], [b"1"])
        self.assertEqual(list(store.watch_prefix("b", timeout=0.05)), [])
        self.assertRaises(ValueError, store.watch, "a", timeout=-1)
        self.assertRaises(TypeError, store.watch_prefix, 7)
        self.assertRaises(TypeError, store.wait_for_change, "a", None)

    def test_the_commands_print_each_change(self) -> None:
        peer = self.node("--bootstrap")
        store = Store(peer)
        store["a\n"] = "1"

        def start(command: str, *arguments: str) -> Path:
            path = os.path.join(os.environ["PROGRAMS"], command)
            return self.spawn("env", "RUST_LOG=warn", path, "--watch", *arguments, peer=peer)[1]

        outputs = [start("storeget", "a\n"), start("storelist", "a"), start("storelist", "--json")]

        def wait_for_lines(count: int) -> None:
            eventually("a line", lambda: all(file.read_text().count("\n") == count for file in outputs))

        wait_for_lines(1)
        del store["a\n"]
        wait_for_lines(2)
        values, keys, objects = (file.read_text().splitlines() for file in outputs)
        self.assertEqual((values, keys), (["1", ""], ["put\ta\\n", "delete\ta\\n"]))
        self.assertEqual(
            json.loads(objects[1]), {"event": "delete", "key": "a\\n", "bytes": 0, "version": "0"}
        )
