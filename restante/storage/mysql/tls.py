"""TLS for connections to MySQL and MariaDB, with the five modes of the `mysql` client."""

from __future__ import annotations

import ssl
from dataclasses import dataclass, field
from enum import IntEnum
from pathlib import Path

TLS_VERSIONS = {"tlsv1.2": ssl.TLSVersion.TLSv1_2, "tlsv1.3": ssl.TLSVersion.TLSv1_3}
_HOST_NAME_MISMATCH = (62, 64)  # OpenSSL's verification results for a name and an IP address.


class TlsMode(IntEnum):
    """How much protection a connection needs, from least to most."""

    DISABLED = 0
    PREFERRED = 1  # Encrypt if the server offers TLS.
    REQUIRED = 2  # Encrypt, but accept any certificate.
    VERIFY_CA = 3  # Also check who signed the certificate.
    VERIFY_IDENTITY = 4  # Also check that the certificate names the host.


@dataclass(frozen=True, slots=True)
class TlsOptions:
    """The TLS settings of a database URL.

    Attributes:
        mode: None if the URL does not choose one.
        ca: A file or folder of trusted certificates. Without it, the system's are used.
        cert: The client certificate, for an account with `REQUIRE X509`.
        key: The client's private key, unless it is in `cert`.
        versions: The permitted protocol versions.
    """

    mode: TlsMode | None = None
    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    key_password: str = field(default="", repr=False)
    versions: tuple[ssl.TLSVersion, ...] = tuple(TLS_VERSIONS.values())

    def create_context(self) -> ssl.SSLContext:
        """Load the files into a new context. Raises ValueError if one of them is unusable."""
        mode = self.mode or TlsMode.DISABLED
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version, context.maximum_version = min(self.versions), max(self.versions)
        context.check_hostname = mode is TlsMode.VERIFY_IDENTITY
        if mode < TlsMode.VERIFY_CA:
            context.verify_mode = ssl.CERT_NONE
        elif self.ca is None:
            context.load_default_certs()
        else:
            # Some providers hand out an intermediate certificate instead of their root.
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            _load_ca(context, self.ca)
        if self.cert is not None:
            try:
                # With a callback, OpenSSL never asks for the password on the terminal.
                context.load_cert_chain(self.cert, self.key, lambda: self.key_password)
            except (OSError, ValueError) as error:
                raise ValueError(
                    f"names the client certificate {self.cert}, which cannot be loaded with its "
                    f"key ({_describe(error)}). Check ssl-cert, ssl-key and ssl-key-password, or "
                    "use ssl-ca if this is the server's certificate"
                ) from None
        return context


def explain_rejected_certificate(error: BaseException | None) -> str | None:
    """Return why the server's certificate was rejected and what to do, or None for another error."""
    if not isinstance(error, ssl.SSLCertVerificationError):
        return None
    remedy = "Set ssl-ca in the URL to the CA file from your database provider"
    if error.verify_code in _HOST_NAME_MISMATCH:
        remedy = "Use the host name in the certificate, or set ssl-mode=VERIFY_CA in the URL"
    return f"The server's certificate was rejected: {error.verify_message.rstrip('.')}. {remedy}"


def _load_ca(context: ssl.SSLContext, path: str) -> None:
    try:
        if Path(path).is_dir():
            context.load_verify_locations(capath=path)
        else:
            context.load_verify_locations(cafile=path)
    except (OSError, ValueError) as error:
        raise ValueError(
            f"names the CA file {path[:200]}, which cannot be loaded ({_describe(error)}). Set "
            "ssl-ca to the path of a PEM file"
        ) from None


def _describe(error: Exception) -> str:
    if isinstance(error, OSError) and not isinstance(error, ssl.SSLError):
        return str(error.strerror)
    return "the content is not valid"
