"""One reading of a URL. What has two readings, or a second spelling, is refused (RFC 3986).

The standard library's urlsplit is not used: it drops tabs and line ends, and takes white space in
front, a zone id, or text behind a bracket.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from ipaddress import AddressValueError, IPv4Address, IPv6Address

import idna

from restante.egress.addresses import MAPPED, Address, unwrapped
from restante.egress.errors import EgressRefused, Reason

# MERGED restante/egress/names
# Which texts are a host: a DNS name in its one spelling, or a canonical address.

NAME_LENGTH = 253  # RFC 1035 section 2.3.4, without the dots that frame it
_LABEL = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
# the URL standard's "ends in a number": what some resolvers read as an IPv4 address
_NUMBER = re.compile(r"[0-9]+|0x[0-9a-f]*")

# Names that never lead to a public host, whatever a resolver says.
PRIVATE_SUFFIXES = frozenset(
    {
        *("alt", "arpa", "invalid", "local", "localhost", "onion", "test"),  # RFC 6761 and after
        *("internal",),  # reserved by ICANN for private use, 2024
        *("corp", "home", "intranet", "lan", "mail", "private"),  # RFC 6762 appendix G
        # as machines call each other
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


def parse_host(text: str) -> tuple[str, Address | None]:
    """A host in lower case without brackets, and its address where it is one; raises EgressRefused.

    A name may have one label and a private suffix; whether that will do is the policy's question.
    """
    if text.startswith("["):
        return _literal_v6(text)
    host = text.lower()
    labels = host.split(".")
    if _NUMBER.fullmatch(labels[-1]):
        return _literal_v4(host)
    if not host or len(host) > NAME_LENGTH:
        note = f"the host has {len(host)} characters, and 1 to {NAME_LENGTH} are right"
        raise EgressRefused(Reason.HOST, note)
    for label in labels:
        if not _LABEL.fullmatch(label):
            raise EgressRefused(Reason.HOST, _why_no_label(label))
        if label.startswith("xn--"):
            _check_a_label(label)
    return host, None


def is_single_label(host: str) -> bool:
    """Whether a name has no dot, so that a resolver completes it from its own search list."""
    return "." not in host


def is_private_name(host: str) -> bool:
    """Whether a name is for use on one machine or in one network."""
    return host.rpartition(".")[2] in PRIVATE_SUFFIXES


def is_loopback_name(host: str) -> bool:
    """Whether a name is this machine's by itself (RFC 6761 section 6.3)."""
    return host == "localhost" or host.endswith(".localhost")


def _why_no_label(label: str) -> str:
    if not label:
        return "the host begins or ends with a dot, or has two in a row"
    return (
        f"{label!r} is no label of a host name: at most 63 letters, digits and hyphens between them"
    )


def _literal_v4(text: str) -> tuple[str, Address]:
    try:
        address = IPv4Address(text)
    except AddressValueError:
        raise EgressRefused(
            Reason.ADDRESS_FORM, f"{text!r} is no dotted quad as it is written"
        ) from None
    return text, address


def _literal_v6(text: str) -> tuple[str, Address]:
    inner = text[1:-1].lower()
    try:
        address = IPv6Address(inner) if text.endswith("]") else None
    except AddressValueError:
        address = None
    if address is None or address.scope_id:
        raise EgressRefused(Reason.ADDRESS_FORM, f"{text!r} is no IPv6 address")
    if address in MAPPED:
        raise EgressRefused(Reason.ADDRESS_FORM, f"{text!r} is no IPv6 address but an IPv4 one")
    if str(address) != inner:
        note = f"{text!r} is no IPv6 address in its canonical form, [{address}] (RFC 5952)"
        raise EgressRefused(Reason.ADDRESS_FORM, note)
    return inner, address


def _check_a_label(label: str) -> None:
    try:
        same = idna.alabel(idna.ulabel(label)).decode() == label
    except (idna.IDNAError, UnicodeError):
        same = False
    if not same:
        raise EgressRefused(Reason.HOST, f"{label!r} stands for no name (RFC 5891)")


# MERGED restante/egress/url

LENGTH = 2048
DEFAULT_PORTS = {"https": 443, "http": 80}
_WRONG = re.compile(r"""[^!-~]|["<>\\^`{|}]|%(?![0-9A-Fa-f]{2})""")
_SPLIT = re.compile(r"(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*)://(?P<authority>[^/?#]*)(?P<rest>.*)")
_AUTHORITY = re.compile(r"(?P<host>\[[^\[\]]*\]|[^:\[\]]*)(?P<port>:[^:]*)?")
_PORT = re.compile(r"[1-9][0-9]{0,4}")


@dataclass(frozen=True, slots=True)
class Target:
    """A URL taken apart. `host` is lower case without brackets; `path` begins with / and has the query."""

    scheme: str
    host: str
    port: int
    path: str
    literal: Address | None

    @property
    def authority(self) -> str:
        """The Host field (RFC 9110 section 7.2): the port only where it is not the scheme's."""
        name = f"[{self.host}]" if ":" in self.host else self.host
        return name if self.port == DEFAULT_PORTS[self.scheme] else f"{name}:{self.port}"

    @property
    def url(self) -> str:
        """The one spelling: what is stored is what is fetched."""
        return f"{self.scheme}://{self.authority}{self.path}"

    @property
    def is_loopback(self) -> bool:
        """Whether the text alone says this machine."""
        return is_loopback_name(self.host) or (self.literal is not None and is_here(self.literal))


def is_here(address: Address) -> bool:
    """Whether an address reaches this machine without a network."""
    inner = unwrapped(address)
    return inner.is_loopback or inner.is_unspecified


def parse_url(text: str) -> Target:
    """Take a URL with an authority apart; raises EgressRefused with the first thing that is wrong."""
    if len(text) > LENGTH:
        raise EgressRefused(Reason.LENGTH, f"{len(text)} characters, and {LENGTH} are the limit")
    if wrong := _WRONG.search(text):
        note = f"{wrong[0]!r} at character {wrong.start() + 1} has no place in a URL"
        other = (
            "" if wrong[0].isascii() else ": a name is written as xn--, a path with percent signs"
        )
        raise EgressRefused(Reason.CHARACTERS, note + other)
    if "#" in text:
        raise EgressRefused(Reason.FRAGMENT, "a fragment is never sent")
    parts = _SPLIT.fullmatch(text)
    scheme = parts["scheme"].lower() if parts else ""
    if parts is None or scheme not in DEFAULT_PORTS:
        raise EgressRefused(Reason.SCHEME, "it does not begin with https://")
    host, port = _authority(parts["authority"])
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
    """A port in its one spelling; raises EgressRefused."""
    if not _PORT.fullmatch(text) or int(text) > 65535:
        raise EgressRefused(
            Reason.PORT, f"{text!r} is no port: 1 to 65535, no sign or zero in front"
        )
    return int(text)


def _authority(text: str) -> tuple[str, str | None]:
    if "@" in text:
        raise EgressRefused(Reason.USERINFO, "a user or password stands before the host")
    if "%" in text:
        raise EgressRefused(Reason.HOST, "the host is written with a percent sign")
    parts = _AUTHORITY.fullmatch(text)
    if parts is None:
        raise EgressRefused(Reason.HOST, f"{text!r} is no host and port")
    return parts["host"], None if parts["port"] is None else parts["port"][1:]
