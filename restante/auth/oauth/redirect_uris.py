"""Validate and compare the redirect URIs of OAuth clients (RFC 9700, section 4.1.3)."""

from __future__ import annotations

import re

from restante.egress.errors import EgressRefused
from restante.egress.url import Target, parse_url

MAX_REDIRECT_URI_LENGTH = 512
_LOOPBACK = re.compile(r"(https?://(?:localhost|127\.0\.0\.1|\[::1\]))(?::[0-9]+)?([/?].*)?")


def parse_redirect_uri(uri: str) -> Target:
    """Parse a redirect URI, which must use https, or http on loopback.

    Raises:
        ValueError: The URI is not allowed. The message says why.
    """
    if len(uri) > MAX_REDIRECT_URI_LENGTH:
        raise ValueError(f"the URL must be at most {MAX_REDIRECT_URI_LENGTH} characters long")
    try:
        target = parse_url(uri)
    except EgressRefused as error:
        raise ValueError(error.note) from None
    if target.scheme != "https" and not _LOOPBACK.fullmatch(uri):
        raise ValueError("the URL must use https, unless its host is localhost, 127.0.0.1 or [::1]")
    return target


def matches_redirect_uri(requested: str, registered: str) -> bool:
    """Return whether a requested URI is valid and equals the registered one.

    The port of a loopback URI is ignored, because a native client listens on any free port
    (RFC 8252, section 7.3).
    """
    try:
        parse_redirect_uri(requested)
    except ValueError:
        return False
    left, right = _LOOPBACK.fullmatch(requested), _LOOPBACK.fullmatch(registered)
    return left.groups() == right.groups() if left and right else requested == registered
