"""Read a user's email address and groups from the claims of an identity provider.

Providers differ in which claims they send and where. Each claim is taken from the ID token if it is
there, and otherwise from the UserInfo response.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias

from restante.errors import ValidationFailed
from restante.members.accounts import check_email
from restante.members.oidc_settings import OidcConfig
from restante.tokens import hash_secret

Claims: TypeAlias = Mapping[str, Any]

# Microsoft Entra ID sends xms_edov ("email domain owner verified") instead of email_verified.
_VERIFICATION_CLAIMS = ("email_verified", "xms_edov")


@dataclass(frozen=True, slots=True)
class OidcIdentity:
    """A user authenticated by the provider.

    Attributes:
        email: The address as the provider sent it.
        email_verified: The provider has verified the address, or the settings trust it.
        denied_by: The claim that says that the address is not verified, if there is one.
        groups: The values of the groups claim, if one is configured.
        groups_omitted: The user has too many groups for a token, so the provider sent none.
        unmet_claim: The first of the required claims that lacks an accepted value.
    """

    issuer: str
    subject: str
    email: str | None = None
    email_verified: bool = False
    denied_by: str | None = None
    groups: frozenset[str] = frozenset()
    groups_omitted: bool = False
    unmet_claim: str | None = None

    @property
    def key(self) -> bytes:
        """The hash that binds a member to this identity."""
        return oidc_hash(self.issuer, self.subject)

    @property
    def verified_email(self) -> str | None:
        """The normalised email address, or None if it is missing, unverified or invalid."""
        if self.email is None or not self.email_verified:
            return None
        try:
            return check_email(self.email)
        except ValidationFailed:
            return None


def oidc_hash(issuer: str, subject: str) -> bytes:
    """Return the SHA-256 hash of the issuer and the subject, separated by a NUL byte."""
    return hash_secret(f"{issuer}\0{subject}")


def needs_userinfo(config: OidcConfig, token: Claims) -> bool:
    """Return whether the ID token lacks the address, the groups or a required claim."""
    wanted = list(config.required_claims)
    if config.groups and not _is_omitted(token, config.groups.claim):
        wanted.append(config.groups.claim)
    has_email = _find_email(config, [token]) is not None
    return not has_email or any(_read_claim(token, name) is None for name in wanted)


def parse_identity(config: OidcConfig, token: Claims, userinfo: Claims) -> OidcIdentity:
    """Build an identity from the claims of a verified ID token and of the UserInfo response."""
    sources = (token, userinfo)
    email = _find_email(config, sources)
    # A source can vouch only for the address that it names. Its denial counts unless it names another.
    naming = [claims for claims in sources if email and _is_same(claims.get("email"), email)]
    denials = [
        name
        for claims in sources
        if claims is token or claims in naming or not claims.get("email")
        for name in _VERIFICATION_CLAIMS
        if claims.get(name) is not None and str(claims[name]).lower() not in ("true", "1")
    ]
    verified = config.trust_email or any(claims.get("email_verified") is True for claims in naming)
    groups = _read_values(sources, config.groups.claim) if config.groups else frozenset()
    unmet = [
        name
        for name, accepted in config.required_claims.items()
        if not accepted & _read_values(sources, name)
    ]
    return OidcIdentity(
        issuer=config.issuer,
        subject=token["sub"],
        email=email,
        email_verified=verified and not denials,
        denied_by=next(iter(denials), None),
        groups=groups,
        groups_omitted=bool(
            config.groups and not groups and _is_omitted(token, config.groups.claim)
        ),
        unmet_claim=next(iter(unmet), None),
    )


def _find_email(config: OidcConfig, sources: Sequence[Claims]) -> str | None:
    values = (_read_claim(claims, name) for claims in sources for name in config.email_claims)
    return next((value for value in values if value and isinstance(value, str)), None)


def _is_same(claimed: object, email: str) -> bool:
    """Compare addresses. Only ASCII letters are folded, as in `check_email`."""
    return isinstance(claimed, str) and _fold(claimed) == _fold(email)


def _fold(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass").lower()


def _read_values(sources: Sequence[Claims], name: str) -> frozenset[str]:
    """Return the strings in a claim, which may be one string or a list."""
    found = (_read_claim(claims, name) for claims in sources)
    value = next((value for value in found if value is not None), None)
    values = value if isinstance(value, list) else [value]
    return frozenset(item for item in values if isinstance(item, str))


def _read_claim(claims: Claims, name: str) -> object:
    """Return a claim, or None. Dots lead into objects, but may also be part of a claim's name."""
    if name in claims:
        return claims[name]
    for key, value in claims.items():
        if isinstance(value, dict) and name.startswith(f"{key}."):
            found = _read_claim(value, name.removeprefix(f"{key}."))
            if found is not None:
                return found
    return None


def _is_omitted(token: Claims, name: str) -> bool:
    """Return whether the token only refers to a claim (OpenID Connect Core, section 5.6.2)."""
    referred = token.get("_claim_names")
    has_groups = name == "groups" and bool(token.get("hasgroups"))  # Entra ID's short form.
    return has_groups or (isinstance(referred, dict) and name in referred)
