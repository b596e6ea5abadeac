"""Decide whether an IP address is public unicast, using explicit tables.

`ipaddress.is_global` is not suitable. On CPython 3.11 it is true for multicast, 6to4, NAT64,
site-local and IPv4-compatible addresses, and it changes between patch releases. The tables follow
the IANA special-purpose address registries (RFC 6890, RFC 8190), and each row names its source.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from ipaddress import (
    IPv4Address,
    IPv4Network,
    IPv6Address,
    IPv6Network,
    ip_address,
    ip_network,
)

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network


@dataclass(frozen=True, slots=True)
class SpecialRange:
    """An address range that is not public unicast, with its purpose and the document that defines it."""

    network: Network
    purpose: str
    source: str


def _build_table(*rows: tuple[str, str, str]) -> tuple[SpecialRange, ...]:
    return tuple(SpecialRange(ip_network(text), purpose, source) for text, purpose, source in rows)


SPECIAL_V4 = _build_table(
    ("0.0.0.0/8", "local network, which reaches loopback on Linux", "RFC 791 section 3.2"),
    ("10.0.0.0/8", "private use", "RFC 1918"),
    ("100.64.0.0/10", "carrier-grade NAT", "RFC 6598"),
    ("127.0.0.0/8", "loopback", "RFC 1122 section 3.2.1.3"),
    ("168.63.129.16/32", "cloud host service", "Azure WireServer"),
    ("169.254.0.0/16", "link-local", "RFC 3927"),
    ("172.16.0.0/12", "private use", "RFC 1918"),
    ("192.0.0.0/24", "IETF protocol assignments", "RFC 6890 section 2.1"),
    ("192.0.2.0/24", "documentation", "RFC 5737"),
    ("192.88.99.0/24", "deprecated 6to4 relay anycast", "RFC 7526"),
    ("192.168.0.0/16", "private use", "RFC 1918"),
    ("198.18.0.0/15", "benchmarking", "RFC 2544"),
    ("198.51.100.0/24", "documentation", "RFC 5737"),
    ("203.0.113.0/24", "documentation", "RFC 5737"),
    ("224.0.0.0/4", "multicast", "RFC 5771"),
    ("240.0.0.0/4", "reserved and limited broadcast", "RFC 1112 section 4, RFC 919"),
)

# The first match wins, so the named ranges come before those that cover everything outside
# 2000::/3.
SPECIAL_V6 = _build_table(
    ("::/128", "unspecified", "RFC 4291 section 2.5.2"),
    ("::1/128", "loopback", "RFC 4291 section 2.5.3"),
    ("::/96", "deprecated IPv4-compatible", "RFC 4291 section 2.5.5.1"),
    ("::ffff:0:0:0/96", "IPv4-translated", "RFC 2765 section 2.1"),
    ("64:ff9b:1::/48", "local-use NAT64", "RFC 8215"),
    ("100::/64", "discard only", "RFC 6666"),
    ("100:0:0:1::/64", "dummy prefix", "RFC 9780"),
    ("2001::/32", "Teredo", "RFC 4380"),
    ("2001:2::/48", "benchmarking", "RFC 5180"),
    ("2001:10::/28", "deprecated ORCHID", "RFC 4843"),
    ("2001:20::/28", "ORCHIDv2", "RFC 7343"),
    ("2001:30::/28", "drone remote identification", "RFC 9374"),
    ("2001::/23", "IETF protocol assignments", "RFC 2928"),
    ("2001:db8::/32", "documentation", "RFC 3849"),
    ("2002::/16", "6to4", "RFC 3056, RFC 7526"),
    ("3fff::/20", "documentation", "RFC 9637"),
    ("5f00::/16", "segment routing identifiers", "RFC 9602"),
    ("fc00::/7", "unique local", "RFC 4193"),
    ("fe80::/10", "link-local", "RFC 4291 section 2.5.6"),
    ("fec0::/10", "deprecated site-local", "RFC 3879"),
    ("ff00::/8", "multicast", "RFC 4291 section 2.7"),
    ("::/3", "outside the global unicast range 2000::/3", "RFC 4291 section 2.4"),
    ("4000::/2", "outside the global unicast range 2000::/3", "RFC 4291 section 2.4"),
    ("8000::/1", "outside the global unicast range 2000::/3", "RFC 4291 section 2.4"),
)

# Cloud metadata services, which hand out a machine's credentials. No setting allows these
# addresses, even when they are embedded in an IPv6 address.
METADATA = _build_table(
    ("169.254.0.0/16", "link-local, used by cloud metadata services", "RFC 3927"),
    ("100.100.100.200/32", "cloud metadata service", "Alibaba Cloud"),
    ("168.63.129.16/32", "cloud metadata service", "Azure WireServer"),
    ("192.0.0.192/32", "cloud metadata service", "Oracle Cloud, classic"),
    ("fe80::/10", "link-local, used by cloud metadata services", "RFC 4291 section 2.5.6"),
    ("fd00:ec2::/32", "cloud metadata service", "Amazon EC2"),
    ("fd20:ce::254/128", "cloud metadata service", "Google Cloud"),
    ("fd00:42::42/128", "cloud metadata service", "Scaleway"),
    ("fd00:c1::a9fe:a9fe/128", "cloud metadata service", "Oracle Cloud"),
)

Ipv4Extractor = Callable[[int], Iterator[int]]


def _extract_low_bits(bits: int) -> Iterator[int]:
    yield bits & 0xFFFFFFFF


def _extract_6to4(bits: int) -> Iterator[int]:
    yield (bits >> 80) & 0xFFFFFFFF


def _extract_teredo(bits: int) -> Iterator[int]:
    yield (bits >> 64) & 0xFFFFFFFF  # The Teredo server's address.
    yield (bits & 0xFFFFFFFF) ^ 0xFFFFFFFF  # The client's address is stored inverted.


def _extract_local_nat64(bits: int) -> Iterator[int]:
    """Yield the IPv4 address for each possible prefix length: 96, 48, 56 and 64 bits.

    Bits 64 to 71 are reserved and skipped (RFC 6052 section 2.2).
    """
    yield bits & 0xFFFFFFFF
    yield ((bits >> 64) & 0xFFFF) << 16 | (bits >> 40) & 0xFFFF
    yield ((bits >> 64) & 0xFF) << 24 | (bits >> 32) & 0xFFFFFF
    yield (bits >> 24) & 0xFFFFFFFF


MAPPED = IPv6Network("::ffff:0:0/96")  # RFC 4291 section 2.5.5.2
NAT64 = IPv6Network("64:ff9b::/96")  # RFC 6052 section 2.1
_EMBEDDING_NETWORKS: tuple[tuple[IPv6Network, Ipv4Extractor], ...] = (
    (MAPPED, _extract_low_bits),
    (NAT64, _extract_low_bits),
    (IPv6Network("64:ff9b:1::/48"), _extract_local_nat64),
    (IPv6Network("::/96"), _extract_low_bits),
    (IPv6Network("::ffff:0:0:0/96"), _extract_low_bits),
    (IPv6Network("2002::/16"), _extract_6to4),
    (IPv6Network("2001::/32"), _extract_teredo),
)
# An ISATAP address can have any prefix. Its interface identifier marks it (RFC 5214 section 6.1).
_ISATAP_MARKERS = frozenset({0x00005EFE, 0x02005EFE})


def extract_embedded_ipv4(address: Address) -> tuple[IPv4Address, ...]:
    """Return the IPv4 addresses that an IPv6 address embeds, in any known encoding."""
    if isinstance(address, IPv4Address):
        return ()
    bits = int(address)
    embedded = [
        inner
        for network, extract in _EMBEDDING_NETWORKS
        if address in network
        for inner in extract(bits)
    ]
    if (bits >> 32) & 0xFFFFFFFF in _ISATAP_MARKERS:
        embedded.append(bits & 0xFFFFFFFF)
    return tuple(IPv4Address(inner) for inner in embedded)


def unmap_ipv4(address: Address) -> Address:
    """Convert an IPv4-mapped address to the IPv4 address that it reaches. Return others unchanged."""
    inner = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return address if inner is None else inner


def parse_address(text: str) -> Address | None:
    """Parse an IP address. Return None if the text is invalid or has a zone ID."""
    try:
        address = ip_address(text)
    except ValueError:
        return None
    return None if isinstance(address, IPv6Address) and address.scope_id else address


def find_special_range(address: Address) -> SpecialRange | None:
    """Return the special-purpose range that contains an address, or None if the address is public.

    For IPv4-mapped and NAT64 addresses, only the embedded IPv4 address is checked. For ISATAP, both
    addresses are checked. 6to4, Teredo and the deprecated forms are never public, whatever they
    embed.
    """
    if isinstance(address, IPv4Address):
        return _find_range(SPECIAL_V4, address)
    own = None if address in MAPPED or address in NAT64 else _find_range(SPECIAL_V6, address)
    return own or _find_range(SPECIAL_V4, *extract_embedded_ipv4(address))


def find_metadata_range(address: Address) -> SpecialRange | None:
    """Return the cloud metadata range that contains the address or an IPv4 address embedded in it."""
    return _find_range(METADATA, address, *extract_embedded_ipv4(address))


def _find_range(table: tuple[SpecialRange, ...], *addresses: Address) -> SpecialRange | None:
    return next((row for address in addresses for row in table if address in row.network), None)


def get_network(address: str | None) -> str:
    """Return the network by which every limit, queue and comparison identifies a client.

    IPv6 addresses are grouped by /64, because one host usually controls the whole prefix.
    """
    try:
        parsed = unmap_ipv4(ip_address(address or ""))
    except ValueError:
        return str(address)
    if isinstance(parsed, IPv4Address):
        return str(parsed)
    return str(IPv6Network((int(parsed) >> 64 << 64, 64)))
