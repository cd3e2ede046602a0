"""Tests that an error says why a write failed, and whether it may have taken effect."""

from __future__ import annotations

import pickle
from unittest.mock import patch

from nodes import Case

from thrifty_p2p import Error, RefusalKind, Refused, Store, Unavailable
from thrifty_p2p.gen.diststore import ttypes
from thrifty_p2p.gen.diststore.Store import Client


class ErrorTest(Case):
    def test_a_refusal_has_the_kind_that_the_node_sent(self) -> None:
        store = Store(self.node("--bootstrap", "--max-value", "9000", "--max-memory", "5000"))
        for size, kind in [(9001, RefusalKind.OVER_LIMIT), (6000, RefusalKind.OUT_OF_SPACE)]:
            with self.assertRaises(Refused) as raised:
                store["key"] = bytes(size)
            for error in (raised.exception, pickle.loads(pickle.dumps(raised.exception))):
                self.assertEqual((error.kind, error.may_have_taken_effect), (kind, False))

    def test_the_kinds_match_the_interface(self) -> None:
        ours = {kind.name: kind.value for kind in RefusalKind if kind is not RefusalKind.OTHER}
        self.assertEqual(ours, ttypes.RefusalKind._NAMES_TO_VALUES)

    def test_the_reason_counts_only_if_a_node_sends_no_kind(self) -> None:
        store = Store(self.node("--bootstrap"))
        unknown = "the primary could not be reached in time; the write may have taken effect"
        rolled_back = "the owners of the key could not be reached in time; the write was undone"
        cases: list[tuple[list[tuple[int | None, str]], type[Error], bool]] = [
            ([(ttypes.RefusalKind.OUTCOME_UNKNOWN, "any words")], Unavailable, True),
            ([(ttypes.RefusalKind.OUT_OF_SPACE, unknown)], Refused, False),
            ([(99, "a kind of a later version")], Refused, False),
            ([(None, unknown)], Unavailable, True),
            ([(None, rolled_back)], Unavailable, False),
            ([(None, "too large"), (None, rolled_back), (None, unknown)], Unavailable, True),
        ]
        for refusals, exception, may_have_taken_effect in cases:
            results = [ttypes.WriteResult(0, False, reason, False, kind) for kind, reason in refusals]
            with patch.object(Client, "write_many", return_value=results):
                with self.assertRaises(exception) as raised:
                    store.put_many({str(key): "" for key in range(len(results))})
                self.assertEqual(raised.exception.may_have_taken_effect, may_have_taken_effect, refusals)
