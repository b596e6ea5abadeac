"""What a call may do, as one value: made of the settings once, asked at every verdict."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from ipaddress import IPv6Network, ip_network

from restante.egress.addresses import (
    MAPPED,
    Address,
    Network,
    Special,
    metadata,
    parse_address,
    special,
    unwrapped,
)
from restante.egress.errors import CallFailed, Cause, EgressRefused, Reason
from restante.egress.url import (
    Target,
    is_here,
    is_private_name,
    is_single_label,
    parse_host,
    parse_port,
    parse_url,
)

# MERGED restante/egress/allowance
# What the operator's settings say about where calls may go, read once at start.
#
# Every reader here raises ValueError with the end of a sentence that begins with the setting's name.

LOOPBACK = tuple(map(ip_network, ("127.0.0.0/8", "0.0.0.0/32", "::1/128", "::/128")))


@dataclass(frozen=True, slots=True)
class Allowance:
    """RESTANTE_EGRESS_ALLOW. `hosts`: exactly these hosts at exactly these ports."""

    hosts: frozenset[tuple[str, int]] = frozenset()
    networks: tuple[Network, ...] = ()

    def network_of(self, address: Address) -> Network | None:
        """The allowed network that an address lies in."""
        return _within(self.networks, address)


@dataclass(frozen=True, slots=True)
class Own:
    """What this installation answers at itself.

    The loopback host of our own URL is the whole machine's and not ours alone, so of it the port is ours.
    What the operator names besides is ours at every port, on loopback too.
    """

    origin: tuple[str, int] = ("", 0)
    hosts: frozenset[str] = frozenset()
    networks: tuple[Network, ...] = ()
    loopback_port: int | None = None

    def answers_here(self, address: Address, port: int) -> bool:
        """Whether an address and port are those of our own URL on loopback."""
        return is_here(address) and port == self.loopback_port

    def names(self, address: Address) -> bool:
        """Whether an address lies in what is named as ours."""
        return _within(self.networks, address) is not None


def parse_allowance(text: str) -> Allowance:
    """Read `host:port` and CIDR entries, comma-separated."""
    hosts: set[tuple[str, int]] = set()
    networks: list[Network] = []
    for entry in _entries(text):
        network = _network(entry)
        if network is not None:
            networks.append(network)
            continue
        name, colon, port = entry.rpartition(":")
        try:
            if not colon:
                raise EntryWrong
            hosts.add((parse_host(name)[0], parse_port(port)))
        except (EgressRefused, EntryWrong) as error:
            why = f" ({error.note})" if isinstance(error, EgressRefused) else ""
            raise ValueError(
                f"has the entry {entry!r}, which is neither host:port nor a CIDR network{why}"
            ) from None
    return Allowance(hosts=frozenset(hosts), networks=tuple(networks))


def parse_own(public_url: str, others: str) -> Own:
    """Our own origin and the comma-separated `others`: host names, addresses and CIDR networks."""
    target = _own_origin(public_url)
    here = target is not None and target.is_loopback
    hosts: set[str] = set()
    networks: list[Network] = []
    if target is not None and not here:
        hosts.add(target.host)
        if target.literal is not None:
            networks.append(ip_network(target.literal))
    for entry in _entries(others):
        network = _network(entry)
        if network is None:
            hosts.add(_own_name(entry))
        else:
            networks.append(network)
        if entry.lower() == "localhost" or (network and is_here(network.network_address)):
            networks.extend(LOOPBACK)  # the machine has one, under whatever address
    return Own(
        origin=("", 0) if target is None else (target.host, target.port),
        hosts=frozenset(hosts),
        networks=tuple(networks),
        loopback_port=target.port if target is not None and here else None,
    )


def parse_ports(text: str) -> frozenset[int]:
    """Comma-separated ports; one at least."""
    try:
        ports = frozenset(parse_port(entry) for entry in _entries(text))
    except EgressRefused as error:
        raise ValueError(f"has an entry that is no port: {error.note}") from None
    if not ports:
        raise ValueError("names no port; write 443,8443")
    return ports


def parse_issuer(text: str) -> Target | None:
    """The OIDC issuer, taken apart as any URL that is called; None where there is none."""
    try:
        return parse_url(text) if text else None
    except EgressRefused as error:
        raise ValueError(f"cannot be called: {error.note}") from None


def _own_name(entry: str) -> str:
    try:
        return parse_host(entry)[0]
    except EgressRefused as error:
        raise ValueError(
            f"has the entry {entry!r}, which is no host, address or CIDR network ({error.note})"
        ) from None


def _own_origin(public_url: str) -> Target | None:
    """None where no URL that is called could be written so."""
    try:
        return parse_url(public_url)
    except EgressRefused:
        return None


class EntryWrong(Exception):
    """An entry has not even the form of one."""


def _entries(text: str) -> Iterator[str]:
    return filter(None, (part.strip() for part in text.split(",")))


def _network(entry: str) -> Network | None:
    try:
        network = ip_network(entry)
    except ValueError:
        return None
    if isinstance(network, IPv6Network) and network.subnet_of(MAPPED):
        raise ValueError(f"has the entry {entry!r}: write the IPv4 network that is mapped into it")
    return network


def _within(networks: tuple[Network, ...], address: Address) -> Network | None:
    inner = unwrapped(address)
    return next((network for network in networks if inner in network), None)


# MERGED restante/egress/policy

PORTS = frozenset({443, 8443})


class Purpose(StrEnum):
    """Who wants to call out: a tenant's callback, or the operator's identity provider."""

    CALLBACK = "callback"
    OIDC = "oidc"


ANSWER_BYTES = {Purpose.CALLBACK: 4 * 1024, Purpose.OIDC: 512 * 1024}


@dataclass(frozen=True, slots=True)
class Policy:
    """Where calls may go (contract section 7)."""

    ports: frozenset[int] = PORTS
    allowance: Allowance = field(default_factory=Allowance)
    own: Own = field(default_factory=Own)
    issuer: Target | None = None

    def is_issuer(self, target: Target, purpose: Purpose) -> bool:
        """Whether this is the issuer's host, asked for OIDC."""
        return (
            purpose is Purpose.OIDC and self.issuer is not None and target.host == self.issuer.host
        )

    def is_named(self, target: Target, purpose: Purpose) -> bool:
        """Whether the operator named this very host, so that all but metadata and ourselves is lifted."""
        entry = (target.host, target.port)
        return entry in self.allowance.hosts or self.is_issuer(target, purpose)

    def is_secure(self, target: Target, purpose: Purpose) -> bool:
        """Whether the scheme will do: https, or http to an issuer that is configured so on loopback."""
        if target.scheme == "https":
            return True
        issuer = self.issuer
        return (
            issuer is not None
            and issuer.scheme == "http"
            and target.is_loopback
            and self.is_issuer(target, purpose)
        )

    def is_own(self, target: Target, purpose: Purpose) -> bool:
        """Whether the text of the URL says ourselves, whatever is allowed.

        An identity provider may live at another port of our host: for it the origin counts.
        """
        if target.is_loopback and target.port == self.own.loopback_port:
            return True
        if self.is_issuer(target, purpose):
            return (target.host, target.port) == self.own.origin
        return target.host in self.own.hosts


# MERGED restante/egress/verdict
# May this URL be called? By its text, and by every address that its name led to.
#
# Pure: nothing is looked up here, and no answer depends on anything but the arguments.


def judge_text(url: str, policy: Policy, *, purpose: Purpose = Purpose.CALLBACK) -> Target:
    """The URL taken apart, if its text alone does not refuse it; raises EgressRefused."""
    target = parse_url(url)
    if not policy.is_secure(target, purpose):
        raise EgressRefused(Reason.SCHEME, "only https is called")
    if policy.is_own(target, purpose):
        raise EgressRefused(Reason.OWN, f"{target.host} is this installation")
    if target.literal is not None:
        judge_address(target.literal, target, policy, purpose=purpose)
    if not policy.is_named(target, purpose):
        _judge_unnamed(target, policy)
    return target


def judge_answers(
    target: Target,
    answers: Iterable[str],
    policy: Policy,
    *,
    purpose: Purpose = Purpose.CALLBACK,
) -> tuple[Address, ...]:
    """The addresses to dial, in the resolver's order, each once, if every answer will do.

    Raises EgressRefused for one that will not, CallFailed where there is none at all.
    """
    addresses: dict[Address, None] = {}
    for text in answers:
        address = parse_address(text)
        if address is None:
            raise EgressRefused(Reason.NOT_PUBLIC, f"the resolver's answer {text!r} is no address")
        judge_address(address, target, policy, purpose=purpose)
        addresses[unwrapped(address)] = None
    if not addresses:
        raise CallFailed(Cause.LOOKUP, f"{target.host} has no address")
    return tuple(addresses)


def judge_address(address: Address, target: Target, policy: Policy, *, purpose: Purpose) -> None:
    """Raise EgressRefused where this address may not be dialled for this target."""
    if found := metadata(address):
        raise EgressRefused(Reason.METADATA, _where(address, found))
    own = policy.own
    named = own.names(address) and not policy.is_issuer(target, purpose)
    if named or own.answers_here(address, target.port):
        raise EgressRefused(Reason.OWN, f"{address} is this installation")
    if policy.is_named(target, purpose) or policy.allowance.network_of(address) is not None:
        return
    if found := special(address):
        raise EgressRefused(Reason.NOT_PUBLIC, _where(address, found))


def _where(address: Address, found: Special) -> str:
    lies = "lies" if address in found.network else "carries an address that lies"
    return f"{address} {lies} in {found.network}: {found.purpose} ({found.source})"


def _judge_unnamed(target: Target, policy: Policy) -> None:
    if target.port not in policy.ports:
        ports = ", ".join(map(str, sorted(policy.ports)))
        raise EgressRefused(Reason.PORT, f"port {target.port} is none of {ports}")
    if target.literal is not None:
        raise EgressRefused(Reason.LITERAL, "the host is an address and not a name")
    if is_single_label(target.host):
        raise EgressRefused(Reason.SINGLE_LABEL, f"{target.host} has no dot")
    if is_private_name(target.host):
        raise EgressRefused(Reason.PRIVATE_NAME, f"{target.host} is no public name")
