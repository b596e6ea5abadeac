"""Explain why the egress policy allows or blocks a URL.

The explanation reveals details of the network, so show it only to the server's administrator. The fields
of these dataclasses are the command line's JSON output.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from restante.egress.addresses import find_special_range, parse_address
from restante.egress.client import Egress
from restante.egress.connection import SERVER, Resolver
from restante.egress.errors import (
    BlockReason,
    CallFailed,
    EgressRefused,
    FailureCause,
    TunnelRefused,
)
from restante.egress.policy import Policy, Purpose, check_address, check_addresses, check_url
from restante.egress.url import Target, parse_url

_REMEDIES = {
    BlockReason.PORT: (
        "add {} to RESTANTE_EGRESS_ALLOW, or add the port to RESTANTE_EGRESS_PORTS to allow it "
        "for all hosts"
    ),
    BlockReason.LITERAL: "add {} to RESTANTE_EGRESS_ALLOW to allow this URL",
    BlockReason.SINGLE_LABEL: "add {} to RESTANTE_EGRESS_ALLOW to allow this URL",
    BlockReason.PRIVATE_NAME: "add {} to RESTANTE_EGRESS_ALLOW to allow this URL",
    BlockReason.NOT_PUBLIC: "add {} or its CIDR network to RESTANTE_EGRESS_ALLOW to allow this URL",
    BlockReason.METADATA: "no setting can allow this URL",
    BlockReason.OWN: "no setting can allow this URL",
}
_CONNECTION_REMEDIES = {
    FailureCause.LOOKUP: "check the host name and its DNS records",
    FailureCause.CONNECT: "check that the endpoint listens on this port, and check the firewall",
    FailureCause.TLS: (
        "check that the endpoint serves HTTPS with a valid certificate for this host. To trust a "
        "private certificate authority, set RESTANTE_EGRESS_CA_FILE"
    ),
}


@dataclass(frozen=True, slots=True)
class AddressFinding:
    """The result for one address of the host. `refused` is the reason, or None if it is allowed."""

    address: str
    refused: str | None
    why: str


@dataclass(frozen=True, slots=True)
class UrlExplanation:
    """The result for a URL. `reason` is a BlockReason or a FailureCause, or None if it is allowed."""

    url: str
    allowed: bool
    reason: str | None
    why: str
    remedy: str | None = None
    addresses: tuple[AddressFinding, ...] = ()


def explain_url(
    url: str, policy: Policy, *, resolver: Resolver, purpose: Purpose, seconds: float
) -> UrlExplanation:
    """Check a URL against the policy, and report on every address that its host resolves to."""
    findings: tuple[AddressFinding, ...] = ()
    target: Target | None = None
    try:
        target = parse_url(url)
        url = target.url
        check_url(url, policy, purpose=purpose)
        resolved = [target.host]
        if target.literal is None:
            resolved = list(dict.fromkeys(resolver(target.host, target.port, seconds, SERVER)))
        findings = tuple(
            _explain_address(text, target, policy, purpose=purpose) for text in resolved
        )
        check_addresses(target, resolved, policy, purpose=purpose)
    except EgressRefused as error:
        remedy = None
        if target is not None:
            remedy = _suggest_remedy(
                error.reason, target, policy, resolver, purpose=purpose, seconds=seconds
            )
        return UrlExplanation(
            url=url,
            allowed=False,
            reason=error.reason,
            why=error.note,
            remedy=remedy,
            addresses=findings,
        )
    except CallFailed as error:
        return UrlExplanation(
            url=url,
            allowed=False,
            reason=error.cause,
            why=error.note,
            remedy=_CONNECTION_REMEDIES.get(error.cause),
            addresses=findings,
        )
    if policy.is_demo_receiver(target, purpose):
        why = "the running demo allows callbacks to this port"
    elif policy.is_explicitly_allowed(target, purpose):
        why = "the server's settings explicitly allow this host"
    else:
        why = "no egress rule blocks this URL"
    return UrlExplanation(url=url, allowed=True, reason=None, why=why, addresses=findings)


@dataclass(frozen=True, slots=True)
class ConnectionFinding:
    """The result of connecting. `failure` is a FailureCause or a BlockReason, or None on success."""

    failure: str | None
    why: str
    remedy: str | None = None


def explain_connection(url: str, client: Egress, *, purpose: Purpose) -> ConnectionFinding:
    """Connect to a URL's host without sending a request, and report the step that fails."""
    try:
        address = client.probe(url, purpose=purpose)
    except EgressRefused as error:
        return ConnectionFinding(error.reason, error.note)
    except TunnelRefused as error:  # Its note has the remedy.
        return ConnectionFinding(error.cause, error.note)
    except CallFailed as error:
        return ConnectionFinding(error.cause, error.note, _CONNECTION_REMEDIES.get(error.cause))
    return ConnectionFinding(None, f"{address} accepted the connection")


def _explain_address(
    text: str, target: Target, policy: Policy, *, purpose: Purpose
) -> AddressFinding:
    address = parse_address(text)
    if address is None:
        return AddressFinding(text, BlockReason.NOT_PUBLIC, "not a valid IP address")
    try:
        check_address(address, target, policy, purpose=purpose)
    except EgressRefused as error:
        return AddressFinding(text, error.reason, error.note)
    special_range, network = find_special_range(address), policy.allowlist.find_network(address)
    if special_range is None:
        return AddressFinding(text, None, "public")
    allowed_by = "the host is explicitly allowed" if network is None else f"{network} is allowed"
    return AddressFinding(
        text, None, f"{special_range.purpose} ({special_range.source}), but {allowed_by}"
    )


def _suggest_remedy(
    reason: BlockReason,
    target: Target,
    policy: Policy,
    resolver: Resolver,
    *,
    purpose: Purpose,
    seconds: float,
) -> str | None:
    """Return the setting that would allow the URL.

    An allowlist entry is tried first, and is not suggested if another rule would still block the
    URL.
    """
    if reason is BlockReason.NOT_PUBLIC and target.literal is not None:
        reason = BlockReason.LITERAL  # Allowing the network would not lift the ban on IP literals.
    remedy = _REMEDIES.get(reason)
    if remedy is None or "{}" not in remedy:
        return remedy
    hosts = policy.allowlist.hosts | {(target.host, target.port)}
    relaxed_policy = replace(policy, allowlist=replace(policy.allowlist, hosts=hosts))
    try:
        check_url(target.url, relaxed_policy, purpose=purpose)
        if target.literal is None:
            resolved = resolver(target.host, target.port, seconds, SERVER)
            check_addresses(target, resolved, relaxed_policy, purpose=purpose)
    except EgressRefused as error:
        return f"no setting can allow this URL: {error.note}"
    except CallFailed:
        pass  # The host does not resolve yet, but the entry is still the right advice.
    name = f"[{target.host}]" if ":" in target.host else target.host
    return remedy.format(f"{name}:{target.port}")
