"""`Tls`: the identity of a client."""

from __future__ import annotations

import os
import ssl
from typing import NamedTuple

VARIABLES = ("THRIFTY_TLS_CERT", "THRIFTY_TLS_KEY", "THRIFTY_TLS_CA")


class Tls(NamedTuple):
    """The three PEM files that the programs take as --tls-cert, --tls-key and --tls-ca."""

    cert: str | os.PathLike[str]
    key: str | os.PathLike[str]
    ca: str | os.PathLike[str]

    @staticmethod
    def of_environment() -> Tls | None:
        missing = [name for name in VARIABLES if not os.environ.get(name)]
        if 0 < len(missing) < len(VARIABLES):
            raise ValueError(f"TLS needs {' and '.join(missing)} too")
        return None if missing else Tls(*(os.environ[name] for name in VARIABLES))

    def context(self) -> ssl.SSLContext:
        """Trusts every certificate of the CA, whatever it names, and no other one: as the nodes do."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False
        try:
            context.load_verify_locations(self.ca)
        except OSError as e:
            raise ValueError(f"cannot use {self.ca} as the certificate of the CA: {e}") from None
        try:
            context.load_cert_chain(self.cert, self.key)
        except OSError as e:
            raise ValueError(f"cannot use the certificate {self.cert} with the key {self.key}: {e}") from None
        return context
