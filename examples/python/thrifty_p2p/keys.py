"""Keys and values as callers give them, and their bytes."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import TypeVar, Union

Value = Union[str, bytes, bytearray, memoryview]
Key = Union[Value, "os.PathLike[str]"]
K = TypeVar("K", bound=Key)


def as_bytes(data: Key, what: str = "key") -> bytes:
    """Text as UTF-8. The name of a file gets the bytes that it has on disk, also if they are no UTF-8."""
    if type(data) is bytes:
        return data
    if isinstance(data, str):
        return data.encode("utf-8", "surrogateescape")
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data)
    if isinstance(data, os.PathLike) and what != "value":
        return os.fsencode(data)
    raise TypeError(f"a {what} is str or bytes, not {type(data).__name__}: {data!r:.60}")


def several(keys: Iterable[K]) -> list[K]:
    """A list of keys. One key in its place would be taken for its letters."""
    if isinstance(keys, (str, bytes)):
        raise TypeError(f"give a list of keys, not one key: {keys!r:.60}")
    return list(keys)
