"""The address of a server."""

from __future__ import annotations

import ipaddress
import socket
from urllib.parse import urlsplit

from restante_agent.errors import ConfigurationError


def is_loopback(host: str) -> bool:
    """Return whether `host` is localhost, a name under it (RFC 6761), in 127.0.0.0/8, or ::1."""
    name = host.lower().removesuffix(".")
    if name == "localhost" or name.endswith(".localhost"):
        return True
    try:
        if ":" in name:
            address = ipaddress.IPv6Address(name)
            return (address.ipv4_mapped or address).is_loopback
        return socket.inet_aton(name)[0] == 127  # Also reads short forms such as 127.1.
    except (OSError, ValueError):
        return False


def checked_url(url: str) -> str:
    """The origin without a trailing slash; https, or http on loopback, where secrets stay home."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ConfigurationError(f"{url!r} is no base URL; give one like https://inbox.example")
    if parts.username or parts.password:
        raise ConfigurationError("the base URL must not carry a user name or a password")
    if parts.path.strip("/") or parts.query or parts.fragment:
        raise ConfigurationError(f"{url!r}: the base URL is an origin, without a path")
    # Some resolvers send names under localhost to DNS, which may answer with any address.
    is_local = is_loopback(parts.hostname) and ".localhost" not in parts.hostname
    if parts.scheme == "http" and not is_local:
        raise ConfigurationError(f"{url!r}: a secret travels only by https, or http on loopback")
    return f"{parts.scheme}://{parts.netloc}"
