"""The exceptions of this package. All of them can be pickled, so they can cross a process pool."""

from __future__ import annotations

from enum import Enum


class RefusalKind(Enum):
    """Why a node refused a call. The values are those of `RefusalKind` in diststore.thrift.

    `OUTCOME_UNKNOWN` is the only kind after which a write may have taken effect.
    """

    OTHER = 0  # the node sent no kind, or one that this version does not know
    OUTCOME_UNKNOWN = 1
    UNAVAILABLE = 2
    OVER_LIMIT = 3
    OUT_OF_SPACE = 4
    UNSUPPORTED = 5
    INVALID = 6
    ABORTED = 7
    NOT_A_NUMBER = 8
    OVERFLOW = 9
    DENIED = 10


class Error(Exception):
    """The base class of all errors from a cluster. Wrong arguments raise `TypeError` or `ValueError`.

    `kind` says why a node refused the call. It is None if the error is not a node's refusal.
    """

    def __init__(self, *args: object, kind: RefusalKind | None = None) -> None:
        super().__init__(*args)
        self.kind = kind

    @property
    def may_have_taken_effect(self) -> bool:
        """True if the failed write may have taken effect, so that repeating it could apply it twice.

        `put_many` and `delete_many` are not atomic. Their other writes may have taken effect either way.
        """
        return self.kind is RefusalKind.OUTCOME_UNKNOWN


class Unavailable(Error):
    """No node produced a result in time. A write may have taken effect: see `may_have_taken_effect`."""

    @property
    def may_have_taken_effect(self) -> bool:
        """True unless a node has confirmed that it rolled the write back."""
        return self.kind in (None, RefusalKind.OUTCOME_UNKNOWN)


class Refused(Error):
    """A node refused the call, for the reason in `kind`. The refused write has not taken effect."""


class Conflict(Error):
    """A conditional write was not applied, because `key` does not have the required version.

    `version` is the key's current version, or 0 if the key has no value.
    """

    def __init__(self, key: bytes, version: int) -> None:
        super().__init__(key, version)
        self.key, self.version = key, version

    def __str__(self) -> str:
        has = f"version {self.version}" if self.version else "no value"
        return f"nothing was written: {self.key!r} has {has}"


class LockBusy(Error):
    """Somebody else still held a lock when the timeout had passed."""


class LockLost(Error):
    """A lock could not be renewed in time, or its key was changed. Somebody else may hold it now."""


def refusal_kind(number: int | None) -> RefusalKind:
    """Decodes the kind that a node sent."""
    try:
        return RefusalKind(number)
    except ValueError:
        return RefusalKind.OTHER
