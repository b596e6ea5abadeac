"""The audiences of access tokens, which clients select with the `resource` parameter (RFC 8707)."""

from __future__ import annotations

from enum import StrEnum

from restante.errors import RestanteError


class Audience(StrEnum):
    """The endpoints at which an access token is valid.

    An API token is valid everywhere, and its requests must be signed if the tenant requires that.
    An MCP token is valid only at /mcp and needs no signature, because MCP clients cannot sign.
    """

    API = "api"
    MCP = "mcp"

    def build_url(self, issuer: str) -> str:
        """Return the resource URL, which is also the token's `aud` claim."""
        return issuer if self is Audience.API else f"{issuer}/{self.value}"


class InvalidTarget(RestanteError):
    """The client cannot get a token for the requested resource."""


def parse_resource(resource: str | None, *, issuer: str) -> Audience | None:
    """Return the audience that a `resource` parameter names, or None if it is missing or empty.

    Raises:
        InvalidTarget: The parameter is not the URL of the MCP endpoint.
    """
    if not resource:
        return None
    mcp_url = Audience.MCP.build_url(issuer)
    if resource != mcp_url:
        raise InvalidTarget(f"The resource is unknown. Use {mcp_url}, or omit the parameter.")
    return Audience.MCP


def check_login_audience(requested: Audience | None, approved: Audience) -> None:
    """Raise InvalidTarget if a login requests another audience than the one it was approved for."""
    if requested not in (None, approved):
        raise InvalidTarget(
            "This login cannot get a token for the requested resource. Omit the resource parameter."
        )
