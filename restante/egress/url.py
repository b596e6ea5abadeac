"""A strict parser for outbound URLs (RFC 3986) and their hosts.

It rejects any URL that two parsers could read differently, and any host or port that is not in
canonical form. `urllib.parse.urlsplit` is too lenient: it drops tabs and line breaks, and accepts
leading white space, a zone ID and text after a closing bracket.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import AddressValueError, IPv4Address, IPv6Address

import idna

from restante.egress.addresses import MAPPED, Address, unmap_ipv4
from restante.egress.errors import BlockReason, EgressRefused
from restante.hosts import is_loopback

MAX_HOST_LENGTH = 253  # RFC 1035 section 2.3.4, for the text form without a trailing dot.
_LABEL = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
# Some resolvers read a host as IPv4 if it "ends in a number" (WHATWG URL Standard).
_NUMBER = re.compile(r"[0-9]+|0x[0-9a-f]*")

# These top-level domains never belong to a public host, whatever a resolver returns.
PRIVATE_SUFFIXES = frozenset(
    {
        *("alt", "arpa", "invalid", "local", "localhost", "onion", "test"),  # RFC 6761 and later
        *("internal",),  # ICANN reserved this for private use in 2024.
        *("corp", "home", "intranet", "lan", "mail", "private"),  # RFC 6762 appendix G
        # Containers, clusters and hosts files use these by convention.
        *(
            "cluster",
            "consul",
            "default",
            "docker",
            "localdomain",
            "localdomain4",
            "localdomain6",
            "localhost4",
            "localhost6",
            "svc",
        ),
    }
)

MAX_URL_LENGTH = 2048
DEFAULT_PORTS = {"https": 443, "http": 80}
_INVALID_CHARACTER = re.compile(r"""[^!-~]|["<>\\^`{|}]|%(?![0-9A-Fa-f]{2})""")
_URL_PARTS = re.compile(r"(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*)://(?P<authority>[^/?#]*)(?P<rest>.*)")
_AUTHORITY = re.compile(r"(?P<host>\[[^\[\]]*\]|[^:\[\]]*)(?P<port>:[^:]*)?")
_PORT = re.compile(r"[1-9][0-9]{0,4}")


def parse_host(text: str) -> tuple[str, Address | None]:
    """Parse a DNS name or a canonical IP address.

    Single-label names and private suffixes are accepted here. The policy decides whether to allow
    them.

    Returns:
        The host in lower case without brackets, and its address if it is an IP literal.

    Raises:
        EgressRefused: The host is malformed or not in canonical form.
    """
    if text.startswith("["):
        return _parse_ipv6_literal(text)
    host = text.lower()
    labels = host.split(".")
    if _NUMBER.fullmatch(labels[-1]):
        return _parse_ipv4_literal(host)
    if not host or len(host) > MAX_HOST_LENGTH:
        note = f"the host must be 1 to {MAX_HOST_LENGTH} characters long, but has {len(host)}"
        raise EgressRefused(BlockReason.HOST, note)
    for label in labels:
        if not _LABEL.fullmatch(label):
            raise EgressRefused(BlockReason.HOST, _describe_invalid_label(label))
        if label.startswith("xn--"):
            _check_idna_label(label)
    return host, None


def is_single_label(host: str) -> bool:
    """Return whether a name has no dot, so that a resolver would expand it with its search list."""
    return "." not in host


def is_private_name(host: str) -> bool:
    """Return whether a name is meant for use within one machine or network."""
    return host.rpartition(".")[2] in PRIVATE_SUFFIXES


def _describe_invalid_label(label: str) -> str:
    if not label:
        return "the host starts or ends with a dot, or has two consecutive dots"
    return (
        f"{label[:80]!r} is not a valid host name label (up to 63 letters, digits and hyphens, "
        "with no hyphen at either end)"
    )


def _parse_ipv4_literal(text: str) -> tuple[str, Address]:
    try:
        address = IPv4Address(text)
    except AddressValueError:
        raise EgressRefused(
            BlockReason.ADDRESS_FORM, f"{text[:80]!r} is not an IPv4 address in dotted-decimal form"
        ) from None
    return text, address


def _parse_ipv6_literal(text: str) -> tuple[str, Address]:
    inner = text[1:-1].lower()
    try:
        address = IPv6Address(inner) if text.endswith("]") else None
    except AddressValueError:
        address = None
    if address is None or address.scope_id:
        raise EgressRefused(BlockReason.ADDRESS_FORM, f"{text[:80]!r} is not a valid IPv6 address")
    if address in MAPPED:
        raise EgressRefused(
            BlockReason.ADDRESS_FORM, f"{text!r} is an IPv4-mapped address, which is not allowed"
        )
    if str(address) != inner:
        note = f"{text!r} must be written in its canonical form, [{address}] (RFC 5952)"
        raise EgressRefused(BlockReason.ADDRESS_FORM, note)
    return inner, address


def _check_idna_label(label: str) -> None:
    """Raise EgressRefused unless an `xn--` label is a valid IDNA A-label (RFC 5891)."""
    try:
        round_trips = idna.alabel(idna.ulabel(label)).decode() == label
    except (idna.IDNAError, UnicodeError):
        round_trips = False
    if not round_trips:
        raise EgressRefused(
            BlockReason.HOST, f"{label!r} is not a valid internationalized domain label (RFC 5891)"
        )


@dataclass(frozen=True, slots=True)
class Target:
    """A parsed outbound URL.

    Attributes:
        host: The host in lower case, without brackets.
        path: The path and the query. It starts with a slash.
        literal: The host's address if the host is an IP literal.
    """

    scheme: str
    host: str
    port: int
    path: str
    literal: Address | None

    @property
    def authority(self) -> str:
        """The value of the Host header (RFC 9110 section 7.2), without a default port."""
        name = f"[{self.host}]" if ":" in self.host else self.host
        return name if self.port == DEFAULT_PORTS[self.scheme] else f"{name}:{self.port}"

    @property
    def url(self) -> str:
        """The canonical URL. The same text is stored and requested."""
        return f"{self.scheme}://{self.authority}{self.path}"

    @property
    def is_loopback(self) -> bool:
        """Whether the host means this machine, without a DNS lookup."""
        return is_loopback(self.host) or (
            self.literal is not None and is_local_address(self.literal)
        )


def is_local_address(address: Address) -> bool:
    """Return whether an address is loopback or unspecified, and so reaches this machine."""
    inner = unmap_ipv4(address)
    return inner.is_loopback or inner.is_unspecified


@lru_cache(maxsize=512)  # Each delivery of a callback needs its URL.
def parse_url(text: str) -> Target:
    """Parse an absolute http or https URL. Raise EgressRefused for the first problem found."""
    if len(text) > MAX_URL_LENGTH:
        raise EgressRefused(
            BlockReason.LENGTH,
            f"the URL has {len(text)} characters, but the maximum is {MAX_URL_LENGTH}",
        )
    if invalid := _INVALID_CHARACTER.search(text):
        note = (
            f"the character {invalid[0]!r} at position {invalid.start() + 1} is not allowed in a "
            "URL"
        )
        hint = (
            ""
            if invalid[0].isascii()
            else "; use Punycode (xn--) in the host and percent-encoding in the path"
        )
        raise EgressRefused(BlockReason.CHARACTERS, note + hint)
    if "#" in text:
        raise EgressRefused(BlockReason.FRAGMENT, "the URL must not have a fragment (#)")
    parts = _URL_PARTS.fullmatch(text)
    scheme = parts["scheme"].lower() if parts else ""
    if parts is None or scheme not in DEFAULT_PORTS:
        raise EgressRefused(BlockReason.SCHEME, "the URL must start with https://")
    host, port = _split_authority(parts["authority"])
    host, literal = parse_host(host)
    rest = parts["rest"]
    return Target(
        scheme=scheme,
        host=host,
        port=DEFAULT_PORTS[scheme] if port is None else parse_port(port),
        path=rest if rest.startswith("/") else f"/{rest}",
        literal=literal,
    )


def parse_port(text: str) -> int:
    """Parse a port from 1 to 65535 with no sign or leading zero, or raise EgressRefused."""
    if not _PORT.fullmatch(text) or int(text) > 65535:
        raise EgressRefused(
            BlockReason.PORT,
            f"{text[:80]!r} is not a valid port. Use a number from 1 to 65535, with no sign "
            "or leading zeros",
        )
    return int(text)


def _split_authority(text: str) -> tuple[str, str | None]:
    if "@" in text:
        raise EgressRefused(BlockReason.USERINFO, "the URL must not contain a username or password")
    if "%" in text:
        raise EgressRefused(BlockReason.HOST, "the host must not contain a percent sign")
    parts = _AUTHORITY.fullmatch(text)
    if parts is None:
        raise EgressRefused(BlockReason.HOST, f"{text[:80]!r} is not a valid host and port")
    return parts["host"], None if parts["port"] is None else parts["port"][1:]
