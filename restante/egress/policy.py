"""The egress policy, which decides where outbound requests may go.

A `Policy` is built from the settings once, at startup. The `parse_*` functions read those settings.
They raise ValueError with a message that is written to follow the setting's name.

`check_url` applies the policy to a URL's text, and `check_addresses` applies it to every address
that the host resolves to. Neither performs any I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from ipaddress import IPv6Network, ip_network

from restante.egress import addresses as ip_addresses
from restante.egress.errors import BlockReason, CallFailed, EgressRefused, FailureCause
from restante.egress.url import (
    Target,
    is_local_address,
    is_private_name,
    is_single_label,
    parse_host,
    parse_port,
    parse_url,
)

DEFAULT_ALLOWED_PORTS = frozenset({443, 8443})
SAMPLE_HOST = "127.0.0.1"
LOOPBACK = tuple(map(ip_network, ("127.0.0.0/8", "0.0.0.0/32", "::1/128", "::/128")))


@dataclass(frozen=True, slots=True)
class Allowlist:
    """The entries of RESTANTE_EGRESS_ALLOW: exact host and port pairs, and CIDR networks."""

    hosts: frozenset[tuple[str, int]] = frozenset()
    networks: tuple[ip_addresses.Network, ...] = ()

    def find_network(self, address: ip_addresses.Address) -> ip_addresses.Network | None:
        """Return the allowed network that contains an address, or None."""
        return _find_network(self.networks, address)


@dataclass(frozen=True, slots=True)
class OwnHosts:
    """The hosts and networks of this installation, which it must never call.

    If the public URL is on loopback, only its port is blocked, because other programs share that
    address. The hosts and networks that the settings list are blocked on every port, even on
    loopback.
    """

    origin: tuple[str, int] = ("", 0)
    hosts: frozenset[str] = frozenset()
    networks: tuple[ip_addresses.Network, ...] = ()
    loopback_port: int | None = None

    def is_own_loopback_port(self, address: ip_addresses.Address, port: int) -> bool:
        """Return whether an address and port reach this server's public URL on loopback."""
        return is_local_address(address) and port == self.loopback_port

    def contains(self, address: ip_addresses.Address) -> bool:
        """Return whether an address is in one of this installation's networks."""
        return _find_network(self.networks, address) is not None


def parse_allowlist(text: str) -> Allowlist:
    """Parse comma-separated `host:port` and CIDR entries."""
    hosts: set[tuple[str, int]] = set()
    networks: list[ip_addresses.Network] = []
    for entry in _split_entries(text):
        network = _parse_network(entry)
        if network is not None:
            networks.append(network)
            continue
        name, colon, port = entry.rpartition(":")
        try:
            if not colon:
                raise _MissingPort
            hosts.add((parse_host(name)[0], parse_port(port)))
        except (EgressRefused, _MissingPort) as error:
            detail = f" ({error.note})" if isinstance(error, EgressRefused) else ""
            raise ValueError(
                f"has the entry {entry!r}, which is neither host:port nor a CIDR network{detail}"
            ) from None
    return Allowlist(hosts=frozenset(hosts), networks=tuple(networks))


def parse_own_hosts(public_url: str, others: str) -> OwnHosts:
    """Parse the public URL and `others`, a comma-separated list of hosts, addresses and CIDR networks."""
    target = _parse_public_url(public_url)
    on_loopback = target is not None and target.is_loopback
    hosts: set[str] = set()
    networks: list[ip_addresses.Network] = []
    if target is not None and not on_loopback:
        hosts.add(target.host)
        if target.literal is not None:
            networks.append(ip_network(target.literal))
    for entry in _split_entries(others):
        network = _parse_network(entry)
        if network is None:
            hosts.add(_parse_own_host(entry))
        else:
            networks.append(network)
        if entry.lower() == "localhost" or (network and is_local_address(network.network_address)):
            networks.extend(LOOPBACK)  # Every loopback address reaches the same machine.
    return OwnHosts(
        origin=("", 0) if target is None else (target.host, target.port),
        hosts=frozenset(hosts),
        networks=tuple(networks),
        loopback_port=target.port if target is not None and on_loopback else None,
    )


def parse_ports(text: str) -> frozenset[int]:
    """Parse a comma-separated list of at least one port."""
    try:
        ports = frozenset(parse_port(entry) for entry in _split_entries(text))
    except EgressRefused as error:
        raise ValueError(f"has an invalid entry: {error.note}") from None
    if not ports:
        raise ValueError("must list at least one port, such as 443,8443")
    return ports


def parse_issuer(text: str) -> Target | None:
    """Parse the OIDC issuer like any other outbound URL. Return None for an empty string."""
    try:
        return parse_url(text) if text else None
    except EgressRefused as error:
        raise ValueError(f"is not a valid URL: {error.note}") from None


def _parse_own_host(entry: str) -> str:
    try:
        return parse_host(entry)[0]
    except EgressRefused as error:
        raise ValueError(
            f"has the entry {entry!r}, which is not a host name, IP address or CIDR network "
            f"({error.note})"
        ) from None


def _parse_public_url(public_url: str) -> Target | None:
    """Parse the public URL. Return None if no outbound URL could be written that way."""
    try:
        return parse_url(public_url)
    except EgressRefused:
        return None


class _MissingPort(Exception):
    """An allowlist entry has no port."""


def _split_entries(text: str) -> Iterator[str]:
    return filter(None, (part.strip() for part in text.split(",")))


def _parse_network(entry: str) -> ip_addresses.Network | None:
    try:
        network = ip_network(entry)
    except ValueError:
        return None
    if isinstance(network, IPv6Network) and network.subnet_of(ip_addresses.MAPPED):
        raise ValueError(f"has the IPv4-mapped entry {entry!r}. Use the IPv4 network instead")
    return network


def _find_network(
    networks: tuple[ip_addresses.Network, ...], address: ip_addresses.Address
) -> ip_addresses.Network | None:
    inner = ip_addresses.unmap_ipv4(address)
    return next((network for network in networks if inner in network), None)


class Purpose(StrEnum):
    """The kind of outbound request, which selects the policy's exceptions."""

    CALLBACK = "callback"
    MEMBER_NOTIFICATION = "member_notification"
    OIDC = "oidc"
    CLIENT_DOCUMENT = "client_document"


MAX_RESPONSE_BYTES = {
    Purpose.CALLBACK: 4 * 1024,
    Purpose.OIDC: 512 * 1024,
    Purpose.CLIENT_DOCUMENT: 8 * 1024,
    Purpose.MEMBER_NOTIFICATION: 4 * 1024,
}


@dataclass(frozen=True, slots=True)
class Policy:
    """The ports, allowlist and other settings that decide which URLs may be called.

    Attributes:
        demo_port: The loopback port for the user's callback receiver, or None outside a local demo.
        sample_port: The port of the demo's sample receiver, or None outside a local demo.
    """

    ports: frozenset[int] = DEFAULT_ALLOWED_PORTS
    allowlist: Allowlist = field(default_factory=Allowlist)
    own: OwnHosts = field(default_factory=OwnHosts)
    issuer: Target | None = None
    demo_port: int | None = None
    sample_port: int | None = None

    def is_demo_receiver(self, target: Target, purpose: Purpose = Purpose.CALLBACK) -> bool:
        """Return whether this is a callback to one of the two receivers that a local demo allows."""
        receivers = (
            ("127.0.0.1", self.demo_port),
            ("localhost", self.demo_port),
            (SAMPLE_HOST, self.sample_port),
        )
        return purpose is Purpose.CALLBACK and (target.host, target.port) in receivers

    def is_issuer(self, target: Target, purpose: Purpose) -> bool:
        """Return whether this is an OIDC request to the issuer's host."""
        return (
            purpose is Purpose.OIDC and self.issuer is not None and target.host == self.issuer.host
        )

    def is_explicitly_allowed(self, target: Target, purpose: Purpose) -> bool:
        """Return whether this exact host is in the allowlist, the OIDC issuer or a demo receiver.

        Such a host is exempt from the rules on ports, names and private addresses. It still needs a
        secure scheme, and must not lead to a metadata service or to this installation.
        """
        entry = (target.host, target.port)
        return (
            entry in self.allowlist.hosts
            or self.is_issuer(target, purpose)
            or self.is_demo_receiver(target, purpose)
        )

    def is_secure(self, target: Target, purpose: Purpose) -> bool:
        """Return whether the scheme is https, or http to a demo receiver or a loopback http issuer."""
        if target.scheme == "https" or self.is_demo_receiver(target, purpose):
            return True
        issuer = self.issuer
        return (
            issuer is not None
            and issuer.scheme == "http"
            and target.is_loopback
            and self.is_issuer(target, purpose)
        )

    def is_own(self, target: Target, purpose: Purpose) -> bool:
        """Return whether the URL's text names this installation. The allowlist cannot override this.

        An identity provider may run on another port of the same host, so for the issuer the port
        must match too.
        """
        if target.is_loopback and target.port == self.own.loopback_port:
            return True
        if self.is_issuer(target, purpose):
            return (target.host, target.port) == self.own.origin
        return target.host in self.own.hosts


def check_url(url: str, policy: Policy, *, purpose: Purpose = Purpose.CALLBACK) -> Target:
    """Parse a URL and apply every rule that needs no DNS lookup.

    Raises:
        EgressRefused: The URL is malformed or not allowed.
    """
    target = parse_url(url)
    if not policy.is_secure(target, purpose):
        raise EgressRefused(BlockReason.SCHEME, "the URL must use https")
    if policy.is_own(target, purpose):
        raise EgressRefused(BlockReason.OWN, f"{target.host} belongs to this Restante installation")
    if target.literal is not None:
        check_address(target.literal, target, policy, purpose=purpose)
    if not policy.is_explicitly_allowed(target, purpose):
        _check_default_rules(target, policy)
    return target


def check_addresses(
    target: Target,
    resolved: Iterable[str],
    policy: Policy,
    *,
    purpose: Purpose = Purpose.CALLBACK,
) -> tuple[ip_addresses.Address, ...]:
    """Check every address that a host resolved to.

    Returns:
        The addresses to connect to, in the resolver's order and without duplicates.

    Raises:
        EgressRefused: At least one address is not allowed.
        CallFailed: There are no addresses.
    """
    addresses: dict[ip_addresses.Address, None] = {}
    for text in resolved:
        address = ip_addresses.parse_address(text)
        if address is None:
            raise EgressRefused(
                BlockReason.NOT_PUBLIC,
                f"the DNS lookup returned {text!r}, which is not a valid IP address",
            )
        check_address(address, target, policy, purpose=purpose)
        addresses[ip_addresses.unmap_ipv4(address)] = None
    if not addresses:
        raise CallFailed(FailureCause.LOOKUP, f"{target.host} has no IP address")
    return tuple(addresses)


def check_address(
    address: ip_addresses.Address, target: Target, policy: Policy, *, purpose: Purpose
) -> None:
    """Raise EgressRefused if the policy does not allow this address for this target."""
    if blocked_range := ip_addresses.find_metadata_range(address):
        raise EgressRefused(BlockReason.METADATA, _describe_range(address, blocked_range))
    own = policy.own
    in_own_network = own.contains(address) and not policy.is_issuer(target, purpose)
    if in_own_network or own.is_own_loopback_port(address, target.port):
        raise EgressRefused(BlockReason.OWN, f"{address} belongs to this Restante installation")
    if (
        policy.is_demo_receiver(target, purpose)
        and not ip_addresses.unmap_ipv4(address).is_loopback
    ):
        raise EgressRefused(
            BlockReason.PRIVATE_NAME, f"{target.host} resolves to {address}, which is not loopback"
        )
    if (
        policy.is_explicitly_allowed(target, purpose)
        or policy.allowlist.find_network(address) is not None
    ):
        return
    if blocked_range := ip_addresses.find_special_range(address):
        raise EgressRefused(BlockReason.NOT_PUBLIC, _describe_range(address, blocked_range))


def _describe_range(address: ip_addresses.Address, blocked_range: ip_addresses.SpecialRange) -> str:
    relation = "is" if address in blocked_range.network else "embeds an IPv4 address that is"
    description = f"{blocked_range.purpose} ({blocked_range.source})"
    return f"{address} {relation} in {blocked_range.network}: {description}"


def _check_default_rules(target: Target, policy: Policy) -> None:
    """Apply the rules for hosts that the settings do not explicitly allow."""
    if target.port not in policy.ports:
        ports = ", ".join(map(str, sorted(policy.ports)))
        raise EgressRefused(
            BlockReason.PORT, f"port {target.port} is not one of the allowed ports ({ports})"
        )
    if target.literal is not None:
        raise EgressRefused(BlockReason.LITERAL, "the host must be a DNS name, not an IP address")
    if is_single_label(target.host):
        raise EgressRefused(
            BlockReason.SINGLE_LABEL, f"{target.host} is not a fully qualified domain name"
        )
    if is_private_name(target.host):
        raise EgressRefused(BlockReason.PRIVATE_NAME, f"{target.host} is not a public domain name")
