"""The types that callers may pass as keys and values, and their conversion to bytes."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import TypeVar, Union

Value = Union[str, bytes, bytearray, memoryview]
Key = Union[Value, "os.PathLike[str]"]
K = TypeVar("K", bound=Key)


def as_bytes(data: Key, what: str = "key") -> bytes:
    """Converts a key or a value to bytes. `what` names the argument in error messages.

    Text is encoded as UTF-8. A file name keeps the bytes that it has on disk, even if they are not UTF-8.
    """
    if type(data) is bytes:
        return data
    if isinstance(data, str):
        return data.encode("utf-8", "surrogateescape")
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data)
    if isinstance(data, os.PathLike) and what != "value":
        return os.fsencode(data)
    raise TypeError(f"a {what} must be str or bytes, not {type(data).__name__}: {data!r:.60}")


def several(keys: Iterable[K]) -> list[K]:
    """Returns the keys as a list. Rejects a single string, which would be treated as a list of characters."""
    if isinstance(keys, (str, bytes)):
        raise TypeError(f"expected a list of keys, not one key: {keys!r:.60}")
    return list(keys)
