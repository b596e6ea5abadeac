"""Read the client's address, scheme and host from the headers of trusted reverse proxies.

A client can send these headers too, and each proxy appends its entry. The headers are therefore read
from the right, and nothing to the left of the trusted entries can change the result. An entry that
is missing or is not an address counts as the address of the nearest proxy, so a client never gets a
rate limit of its own by sending nonsense.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from typing import Literal, NamedTuple
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

ForwardedHeader = Literal["x-forwarded", "forwarded"]

_BRACKETED = re.compile(r"\[([^\]]+)\](?::[\w.-]+)?")
_WITH_PORT = re.compile(r"(.+):(?:\d{1,5}|_[\w.-]+)")  # RFC 7239 lets a proxy obfuscate the port.
_HOST = re.compile(r"(?:[\w.-]+|\[[\da-fA-F:.]+\])(?::\d{1,5})?", re.ASCII)
_MAX_ADDRESS_LENGTH = 100
# This matches reversed text, in which an escaped quote is followed by its backslash.
_REVERSED_ELEMENT = re.compile(r'((?>[^",]|"(?>[^"]|"\\)*+")*+)(?:,|\Z)')
_PARAMETER = re.compile(r'\s*+([\w-]++)\s*+=\s*+("(?>[^"\\]|\\.)*+"|[^";]*+)\s*+(?:;|\Z)')


class _Entry(NamedTuple):
    """What the outermost trusted proxy reports. A value that it omitted is empty."""

    client: str = ""
    scheme: str = ""
    host: str = ""


class ForwardedMiddleware:
    """WSGI middleware that applies one family of forwarding headers, and ignores the other.

    Args:
        app: The application to wrap.
        proxies: The number of trusted proxies, at least 1.
        header: The family that the proxies set: `X-Forwarded-*`, or `Forwarded` (RFC 7239).
    """

    def __init__(self, app: WSGIApplication, proxies: int, header: ForwardedHeader) -> None:
        self._app = app
        self._proxies = proxies
        self._read = _read_forwarded if header == "forwarded" else _read_x_forwarded

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        """Update the request's address, scheme and host, and call the application."""
        entry = self._read(environ, self._proxies)
        if address := parse_client_address(entry.client):
            environ["REMOTE_ADDR"] = address
        if (scheme := entry.scheme.lower()) in ("http", "https"):
            environ["wsgi.url_scheme"] = scheme
        if _HOST.fullmatch(entry.host):
            environ["HTTP_HOST"] = entry.host
        return self._app(environ, start_response)


def parse_client_address(text: str) -> str | None:
    """Return the canonical IP address in an entry, without its port or zone, or None if it has none."""
    if len(text) > _MAX_ADDRESS_LENGTH:
        return None
    without_port = _BRACKETED.fullmatch(text) or _WITH_PORT.fullmatch(text)
    # The whole text comes first, because the last group of an IPv6 address can look like a port.
    for candidate in (text, without_port[1]) if without_port else (text,):
        with suppress(ValueError):
            address = ip_address(candidate.partition("%")[0])
            return str((isinstance(address, IPv6Address) and address.ipv4_mapped) or address)
    return None


def _read_x_forwarded(environ: WSGIEnvironment, proxies: int) -> _Entry:
    clients, schemes, hosts = (
        environ.get(f"HTTP_X_FORWARDED_{name}", "").rsplit(",", proxies)[-proxies:]
        for name in ("FOR", "PROTO", "HOST")
    )
    # Most proxies pass on or replace the scheme and the host, so those lists may be shorter.
    client = clients[0] if len(clients) == proxies else ""
    return _Entry(*map(_unquote, (client, schemes[0], hosts[0])))


def _read_forwarded(environ: WSGIEnvironment, proxies: int) -> _Entry:
    # Parsing from the left would let a client's unclosed quote swallow the proxies' elements.
    text, position, element = environ.get("HTTP_FORWARDED", "")[::-1], 0, ""
    for _ in range(proxies):
        match = _REVERSED_ELEMENT.match(text, position)
        if match is None:
            return _Entry()
        position, element = match.end(), match[1][::-1].strip()
    parameters: dict[str, str] = {}
    position = 0
    while position < len(element):
        match = _PARAMETER.match(element, position)
        if match is None or match[1].lower() in parameters:
            return _Entry()
        position, parameters[match[1].lower()] = match.end(), _unquote(match[2])
    return _Entry(*(parameters.get(name, "") for name in ("for", "proto", "host")))


def _unquote(text: str) -> str:
    return text.strip(' \t"')
