"""Errors, by their meaning for the caller. All can be pickled, as pools of processes need."""


class Error(Exception):
    """Any error of a network. Wrong arguments raise `TypeError` or `ValueError` instead."""


class Unavailable(Error):
    """No node had a result. A write may have taken effect."""


class Refused(Error):
    """A node refused the call and told why. A refused write has not taken effect."""


class Conflict(Error):
    """Nothing was written, because `key` has another `version` than required. 0: it has no value."""

    def __init__(self, key: bytes, version: int) -> None:
        super().__init__(key, version)
        self.key, self.version = key, version

    def __str__(self) -> str:
        has = f"version {self.version}" if self.version else "no value"
        return f"nothing was written: {self.key!r} has {has}"
