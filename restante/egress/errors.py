"""Errors for outbound requests that are blocked or that fail.

An error's `detail` is the same whatever the reason. A tenant that could tell the reasons apart
could use the server to scan its network. `reason` and `note` are only for the platform's audit log
and the server's administrator. A tenant admin may see the `cause` for an approved callback.
"""

from __future__ import annotations

from enum import StrEnum

from restante.errors import RestanteError


class BlockReason(StrEnum):
    """The rule that blocked a URL."""

    LENGTH = "length"
    CHARACTERS = "characters"
    SCHEME = "scheme"
    FRAGMENT = "fragment"
    USERINFO = "userinfo"
    HOST = "host"
    ADDRESS_FORM = "address_form"
    PORT = "port"
    LITERAL = "literal"
    SINGLE_LABEL = "single_label"
    PRIVATE_NAME = "private_name"
    OWN = "own"
    METADATA = "metadata"
    NOT_PUBLIC = "not_public"


class FailureCause(StrEnum):
    """The way in which a request to an allowed URL failed."""

    LOOKUP = "lookup"
    CONNECT = "connect"
    TLS = "tls"
    TIMEOUT = "timeout"
    PROTOCOL = "protocol"


class EgressRefused(RestanteError):
    """This URL is not allowed."""

    def __init__(self, reason: BlockReason, note: str) -> None:
        super().__init__()
        self.reason = reason
        self.note = note


class CallFailed(RestanteError):
    """The outbound request failed."""

    def __init__(self, cause: FailureCause, note: str) -> None:
        super().__init__()
        self.cause = cause
        self.note = note
        self.was_sent = False
        """Whether the remote server may have received the request."""


class TunnelRefused(CallFailed):
    """The outbound request failed at the forward proxy."""


class CertificateExpired(CallFailed):
    """The outbound request failed, because the remote server's certificate has expired."""
