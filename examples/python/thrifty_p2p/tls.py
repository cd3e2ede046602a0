"""The TLS certificate, private key and certificate authority that a client uses."""

from __future__ import annotations

import os
import ssl
from typing import NamedTuple

VARIABLES = ("THRIFTY_TLS_CERT", "THRIFTY_TLS_KEY", "THRIFTY_TLS_CA")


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

        Like the nodes, the context does not check the host name in a certificate.
        """
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False
        try:
            context.load_verify_locations(self.ca)
        except OSError as e:
            raise ValueError(f"cannot use {self.ca} as the CA certificate: {e}") from None
        try:
            context.load_cert_chain(self.cert, self.key)
        except OSError as e:
            raise ValueError(f"cannot use the certificate {self.cert} with the key {self.key}: {e}") from None
        return context
