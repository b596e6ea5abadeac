"""Validate and compare the redirect URIs of OAuth clients (RFC 9700, section 4.1.3)."""

from __future__ import annotations

import re
from typing import NamedTuple
from urllib.parse import uses_netloc

from restante.egress.errors import EgressRefused
from restante.egress.url import parse_url

MAX_REDIRECT_URI_LENGTH = 512
_LOOPBACK = re.compile(r"(https?://(?:localhost|127\.0\.0\.1|\[::1\]))(?::[0-9]+)?([/?].*)?")
_APP_URI = re.compile(
    r"(?P<app>(?P<scheme>[a-z][a-z0-9.-]{1,63}):(//[\w-]{1,63}(\.[\w-]{1,63})*|(?=/(?!/))))"
    r"([/?][\w.~%!$&()*+,;=:@/?-]*)?",
    re.ASCII,
)
_RESERVED_SCHEME = re.compile(
    r".*(script|https?)|about|blob|content|data|file|filesystem|intent|jar|resource|view-source"
    r"|s?ftps?|wss?|afp|gopher|ldaps?|nfs|smb|ssh|telnet|vnc|mailto|sms|tel|search(-ms)?|shell"
    r"|(webcal|(web|cal|card)?dav|feed|irc|rtmp|rtsp|sip|imap)s?|cifs|itpc|pcast|podcasts?|news"
    r"|(android|ios)-app|(brave|opera|vivaldi|edge|arc|itms|x-safari)(-.*)?"
    r"|(chrome|googlechrome|firefox|microsoft-edge|ms-|duckduckgo|ddg|samsunginternet).*|"
    # These are network protocols too, and urllib would rewrite git:/a to git:///a in a response.
    + "|".join(map(re.escape, uses_netloc))
)
"""Schemes that run code, read files or reach the network, instead of belonging to one app.

No such list is complete, so the consent page shows the whole URI of any custom scheme.
"""


class RedirectTarget(NamedTuple):
    """The receiver of a redirect.

    Attributes:
        host: The host. For a native app it includes the scheme, which is what selects the app.
        authority: `host` with any port.
        is_local: Whether the host is a loopback address.
    """

    scheme: str
    host: str
    authority: str
    is_local: bool


def parse_redirect_uri(uri: str) -> RedirectTarget:
    """Parse a URI with https, http on loopback, or a native app's scheme (RFC 8252, section 7).

    Raises:
        ValueError: The URI is not allowed. The message says why.
    """
    if len(uri) > MAX_REDIRECT_URI_LENGTH:
        raise ValueError(f"the URL must be at most {MAX_REDIRECT_URI_LENGTH} characters long")
    if (match := _APP_URI.fullmatch(uri)) and not _RESERVED_SCHEME.fullmatch(match["scheme"]):
        return RedirectTarget(match["scheme"], match["app"], match["app"], is_local=False)
    try:
        target = parse_url(uri)
    except EgressRefused as error:
        raise ValueError(error.note) from None
    if target.scheme != "https" and not _LOOPBACK.fullmatch(uri):
        raise ValueError("the URL must use https, unless its host is localhost, 127.0.0.1 or [::1]")
    return RedirectTarget(target.scheme, target.host, target.authority, target.is_loopback)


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
    return left.groups("/") == right.groups("/") if left and right else requested == registered
