"""The TLS certificate, private key and certificate authority that a client or a node uses."""

from __future__ import annotations

import logging
import os
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

VARIABLES = ("THRIFTY_TLS_CERT", "THRIFTY_TLS_KEY", "THRIFTY_TLS_CA")
PARTIAL_CHAIN = getattr(ssl, "VERIFY_X509_PARTIAL_CHAIN", 0x80000)  # Python 3.9 has no name for this flag

log = logging.getLogger("thrifty_p2p")


class Tls(NamedTuple):
    """The paths of the three PEM files that the commands take as --tls-cert, --tls-key and --tls-ca."""

    cert: str | os.PathLike[str]
    key: str | os.PathLike[str]
    ca: str | os.PathLike[str]

    @staticmethod
    def of_environment() -> Tls | None:
        missing = [name for name in VARIABLES if not os.environ.get(name)]
        if 0 < len(missing) < len(VARIABLES):
            raise ValueError(f"the TLS settings are incomplete: also set {' and '.join(missing)}")
        return None if missing else Tls(*(os.environ[name] for name in VARIABLES))

    def context(self) -> ssl.SSLContext:
        """Returns an SSL context that trusts exactly the certificates that the CA has signed.

        Like the nodes, the context does not check the host name in a certificate, and the CA may be an
        intermediate CA.
        """
        return _context(self, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), None)


class Renewing:
    """Provides the SSL context for each new connection, and replaces it when the files have been renewed.

    Threads can share it without a lock. At worst, two of them load the same files.
    """

    def __init__(self, files: Tls, is_server: bool = False) -> None:
        # The paths must stay valid if the process changes its directory. Symbolic links are not resolved.
        self._files = Tls(*map(os.path.abspath, files))
        self._version = self._refused = _version(self._files)
        self._side = ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT
        self._context = _context(files, ssl.SSLContext(self._side), None)
        self._can_reload = all(map(os.path.isfile, files))  # a pipe can be read only once
        # A certificate may come from another CA than the nodes' certificates. It cannot be checked here then.
        self._checks_trust = False
        if self._can_reload:
            try:
                _check_trust(self._files, is_server)
                self._checks_trust = True
            except ValueError:
                if is_server:
                    raise

    def context(self) -> ssl.SSLContext:
        """Returns the context of the newest files that were usable."""
        if self._can_reload and (version := _version(self._files)) != self._version:
            try:
                # Files that are replaced one by one pass through combinations that the nodes would reject.
                if self._checks_trust:
                    _check_trust(self._files, self._side == ssl.PROTOCOL_TLS_SERVER)
                self._context = _context(self._files, ssl.SSLContext(self._side), _no_password)
                self._version = version
            except ValueError as e:
                if version != self._refused:
                    log.warning("the previous TLS files stay in use: %s", e)
                self._refused = version
        return self._context


def context_of_environment() -> ssl.SSLContext | None:
    """Returns the context for a new connection to a node, if THRIFTY_TLS_* ask for TLS."""
    files = Tls.of_environment()
    return _renewing(*map(str, files)).context() if files else None


@lru_cache(maxsize=1)
def _renewing(cert: str, key: str, ca: str) -> Renewing:
    return Renewing(Tls(cert, key, ca))


def _version(files: Tls) -> list[tuple[int, ...]]:
    """Returns a value that changes whenever one of the files is written or replaced."""
    try:
        return [(s.st_dev, s.st_ino, s.st_size, s.st_mtime_ns, s.st_ctime_ns) for s in map(os.stat, files)]
    except OSError:
        return []


def _no_password() -> bytes:
    """Keeps OpenSSL from asking the terminal for the password of a key in the middle of a call."""
    return b""


def _context(files: Tls, context: ssl.SSLContext, password: Callable[[], bytes] | None) -> ssl.SSLContext:
    """Loads the files into `context`, and returns it. Raises `ValueError` if a file cannot be used."""
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= PARTIAL_CHAIN
    try:
        context.load_verify_locations(files.ca)
    except OSError as e:
        raise ValueError(f"cannot use {files.ca} as the CA certificate: {e}") from None
    try:
        context.load_cert_chain(files.cert, files.key, password)
    except OSError as e:
        raise ValueError(f"cannot use the certificate {files.cert} with the key {files.key}: {e}") from None
    return context


def _check_trust(files: Tls, is_server: bool) -> None:
    """Raises `ValueError` unless a node with the same CA file would accept the certificate.

    The module `ssl` verifies certificates only in a handshake, so this function makes one in memory.
    """
    client = _context(files, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), _no_password)
    if not is_server:
        client.verify_mode = ssl.CERT_NONE  # the other side shows a certificate that may be for clients only
    server = _context(files, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), _no_password)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = client.wrap_bio(down, up), server.wrap_bio(up, down, server_side=True)
    try:
        for side in sides * 2:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLError as e:
        use = "a node of " if is_server else ""
        reason = f"the certificate {files.cert} is not valid for {use}the CA in {files.ca}: {e}"
        raise ValueError(reason) from None
