"""Tests that an error says why a write failed, and whether it may have taken effect."""

from __future__ import annotations

import pickle
import traceback
import unittest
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

    def test_a_traceback_shows_the_public_name_of_an_error(self) -> None:
        self.assertEqual(traceback.format_exception(Refused("full")), ["thrifty_p2p.Refused: full\n"])

    def test_unittest_reports_a_refusal_that_a_test_does_not_catch(self) -> None:
        store = Store(self.node("--bootstrap"))
        result = unittest.TestResult()
        with patch.object(Client, "list_keys", side_effect=ttypes.Refused("no", ttypes.RefusalKind.INVALID)):
            unittest.FunctionTestCase(store.page).run(result)
        self.assertRegex(result.errors[0][1], "thrifty_p2p.Refused: .* refuses: no")

    def test_the_kinds_match_the_interface(self) -> None:
        ours = {kind.name: kind.value for kind in RefusalKind if kind is not RefusalKind.OTHER}
        self.assertEqual(ours, ttypes.RefusalKind._NAMES_TO_VALUES)

    def test_the_kind_decides_whether_a_write_may_have_taken_effect(self) -> None:
        store = Store(self.node("--bootstrap"))
        kinds, reason = ttypes.RefusalKind, "the write may have taken effect"
        cases: list[tuple[list[int | None], type[Error], bool]] = [
            ([kinds.OUTCOME_UNKNOWN], Unavailable, True),
            ([kinds.UNAVAILABLE], Unavailable, False),
            ([kinds.OUT_OF_SPACE], Refused, False),
            ([99], Refused, False),  # a kind of a later version
            ([None], Refused, False),
            ([kinds.OVER_LIMIT, kinds.UNAVAILABLE, kinds.OUTCOME_UNKNOWN], Unavailable, True),
        ]
        for refusals, exception, may_have_taken_effect in cases:
            results = [ttypes.WriteResult(0, False, reason, False, kind) for kind in refusals]
            with patch.object(Client, "write_many", return_value=results):
                with self.assertRaises(exception) as raised:
                    store.put_many({str(key): "" for key in range(len(results))})
                self.assertEqual(raised.exception.may_have_taken_effect, may_have_taken_effect, refusals)
