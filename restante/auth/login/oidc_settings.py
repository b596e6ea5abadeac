"""Parse and validate the `RESTANTE_OIDC_*` settings."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from restante.permissions.roles import Role

DEFAULT_SCOPE = "openid email"
RETURN_PATH = "/sign-in/oidc/return"
_EXAMPLE = '{"inbox-admins": "acme:tenant_admin", "root": "platform_admin"}'


@dataclass(frozen=True, slots=True)
class TenantRole:
    """A role in a tenant. `tenant` is an id or a name, or None for the platform administrator role."""

    tenant: str | None
    role: Role


@dataclass(frozen=True, slots=True)
class GroupMapping:
    """The roles that each of the provider's groups gives. `claim` names the claim that lists groups."""

    claim: str
    roles: Mapping[str, tuple[TenantRole, ...]]


@dataclass(frozen=True, slots=True)
class OidcConfig:
    """The identity provider, and this installation's registration as its client.

    If `groups` is None, only operators who were invited by email can sign in.
    """

    issuer: str
    client_id: str
    client_secret: str = field(repr=False)
    public_url: str
    scope: str = DEFAULT_SCOPE
    groups: GroupMapping | None = None

    @property
    def redirect_uri(self) -> str:
        """The redirect URI, which must be registered with the provider exactly as it is."""
        return f"{self.public_url}{RETURN_PATH}"

    @property
    def tenants(self) -> tuple[str, ...]:
        """The ids or names of the tenants in which groups give a role."""
        role_lists = self.groups.roles.values() if self.groups else ()
        return tuple(
            sorted(
                {
                    assignment.tenant
                    for roles in role_lists
                    for assignment in roles
                    if assignment.tenant
                }
            )
        )


def build_oidc_config(
    *,
    issuer: str,
    client_id: str,
    client_secret: str,
    public_url: str,
    scope: str,
    groups_claim: str,
    groups: str,
) -> OidcConfig | None:
    """Combine the individually validated OIDC settings. Return None if OIDC is not configured.

    Raises:
        ValueError: The settings are inconsistent. The message is a complete sentence.
    """
    required = (issuer, client_id, client_secret)
    if any(required) and not all(required):
        raise ValueError(
            "RESTANTE_OIDC_ISSUER, RESTANTE_OIDC_CLIENT_ID and RESTANTE_OIDC_CLIENT_SECRET must "
            "be set together. Set all three, or none."
        )
    if bool(groups_claim) != bool(groups):
        raise ValueError(
            "RESTANTE_OIDC_GROUPS_CLAIM (the claim that lists a user's groups) and "
            "RESTANTE_OIDC_GROUPS (the role for each group) must be set together. Set both, or "
            "neither."
        )
    if groups and not issuer:
        raise ValueError(
            "RESTANTE_OIDC_GROUPS requires RESTANTE_OIDC_ISSUER. Set the issuer, or unset "
            "RESTANTE_OIDC_GROUPS."
        )
    if not issuer:
        return None
    roles = parse_groups(groups)
    return OidcConfig(
        issuer=issuer,
        client_id=client_id,
        client_secret=client_secret,
        public_url=public_url,
        scope=parse_scope(scope),
        groups=GroupMapping(groups_claim, roles) if roles else None,
    )


def parse_scope(text: str) -> str:
    """Normalise the scope setting. A ValueError's message is meant to follow the setting's name."""
    words = text.split()
    if "openid" not in words or any(not word.isascii() or '"' in word for word in words):
        raise ValueError(
            'must be a space-separated list of scopes that includes openid, such as "openid email"'
        )
    return " ".join(words)


def parse_groups(text: str) -> Mapping[str, tuple[TenantRole, ...]]:
    """Parse a JSON object that maps each group to `tenant:role`, or to a list of such strings.

    A ValueError's message is meant to follow the setting's name.
    """
    if not text:
        return {}
    remedy = f". Use a JSON object such as {_EXAMPLE}"
    try:
        parsed = json.loads(text, object_pairs_hook=_reject_duplicate_groups)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"is not a valid JSON object ({error}){remedy}") from None
    if not isinstance(parsed, dict) or not parsed or "" in parsed:
        raise ValueError(f"must map at least one group name to a role{remedy}")
    return {group: tuple(_parse_roles(group, value)) for group, value in parsed.items()}


def _reject_duplicate_groups(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise ValueError("a group is listed more than once")
    return fields


def _parse_roles(group: str, value: object) -> Iterator[TenantRole]:
    entries = value if isinstance(value, list) else [value]
    if not entries:
        raise ValueError(f"assigns no role to the group {group!r}")
    for entry in entries:
        tenant, _, role = entry.rpartition(":") if isinstance(entry, str) else ("", "", "")
        if role not in set(Role) or (not tenant) != (role == Role.PLATFORM_ADMIN.value):
            raise ValueError(
                f"assigns the invalid role {entry!r} to the group {group!r}. Use platform_admin, "
                "or a tenant name and a role, such as acme:operator or acme:tenant_admin"
            )
        yield TenantRole(tenant or None, Role(role))
