"""Validation of the server's base URL."""

from __future__ import annotations

import ipaddress
import re
import socket
from urllib.parse import urlsplit

import httpx2

from restante_agent.errors import ConfigurationError

_HOST = re.compile(rb"[\w.:-]+")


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


def validate_base_url(url: str) -> str:
    """Return the origin of `url`. Raises ConfigurationError unless it is https or loopback."""
    if "@" in url:  # The message leaves out the URL, which may contain a password.
        raise ConfigurationError("The base URL must not contain a user name or password.")
    try:
        parts = urlsplit(url.strip())
        host = (parts.hostname or "").encode("idna")
        is_valid = parts.port != 0 and _HOST.fullmatch(host) and httpx2.URL(parts.geturl()).host
    except (ValueError, httpx2.InvalidURL):
        is_valid = False
    if not is_valid or parts.scheme not in ("http", "https") or not parts.hostname:
        raise ConfigurationError(f"{url!r} is not a base URL. Use the form https://inbox.example.")
    if parts.path.strip("/") or parts.query or parts.fragment:
        raise ConfigurationError(f"The base URL {url!r} must not have a path or query.")
    # Some resolvers send names under localhost to DNS, which may answer with any address.
    is_local = is_loopback(parts.hostname) and ".localhost" not in parts.hostname
    if parts.scheme == "http" and not is_local:
        raise ConfigurationError(
            f"The base URL {url!r} must use https. Plain http is allowed only for localhost."
            " For a private network, see"
            " docs/how-to/customize-a-deployment.md#run-a-server-at-home."
        )
    return f"{parts.scheme}://{parts.netloc}"
