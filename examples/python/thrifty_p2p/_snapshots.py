"""Reads the pairs with a prefix as they were at one instant."""

from __future__ import annotations

import marshal
from collections.abc import Callable, Iterator
from tempfile import SpooledTemporaryFile
from typing import IO

from ._connection import MAX_VALUE
from ._errors import RefusalKind, Refused
from ._peers import pause
from .gen.diststore.ttypes import KeyRange, PairPage

MAX_ATTEMPTS = 10
MAX_IN_MEMORY = 64 * 1024 * 1024  # more bytes of pairs wait in a temporary file

ReadPage = Callable[[KeyRange], PairPage]


def pairs(read_page: ReadPage, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yields nothing before all pairs have arrived, because a change of the members makes it start again."""
    with SpooledTemporaryFile(MAX_IN_MEMORY) as spool:
        sizes = _fill_until_whole(spool, read_page, prefix)
        spool.seek(0)
        for size in sizes:
            yield from marshal.loads(spool.read(size))


def _fill_until_whole(spool: IO[bytes], read_page: ReadPage, prefix: bytes) -> list[int]:
    for _ in range(MAX_ATTEMPTS - 1):
        try:
            return _fill(spool, read_page, prefix)
        except Refused as e:
            if e.kind not in (RefusalKind.ABORTED, RefusalKind.UNAVAILABLE):
                raise
        pause()
    return _fill(spool, read_page, prefix)


def _fill(spool: IO[bytes], read_page: ReadPage, prefix: bytes) -> list[int]:
    """Writes the pages of one snapshot to the start of `spool`, and returns their sizes."""
    spool.seek(0)
    sizes, wanted = [], KeyRange(prefix)
    while wanted is not None:
        page = read_page(wanted)
        if page.has_legacy:
            reason = "legacy nodes cannot list the keys that only they hold; use keys() for all other keys"
            raise Refused(reason, kind=RefusalKind.UNSUPPORTED)
        for pair in page.pairs:
            if pair.bytes > MAX_VALUE:
                reason = f"the value of {pair.key!r:.60} has more than 16 MiB; use storedump to read it"
                raise Refused(reason, kind=RefusalKind.OVER_LIMIT)
        sizes.append(spool.write(marshal.dumps([(pair.key, pair.value) for pair in page.pairs])))
        wanted = page.next_range
    return sizes
