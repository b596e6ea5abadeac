"""Endpoints to list, create and revoke credentials. Agents and services have the same routes."""

from __future__ import annotations

from typing import Any, Literal

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.admin.blueprint import admin, any_permission
from blueprints.api_common import ApiRequest, Router, responses, schemas
from blueprints.api_common.fields import ListQuery, RequestModel
from blueprints.api_common.idempotency import reject_idempotency_key, run_once
from restante.auth import credentials
from restante.errors import TooManyKeys, ValidationFailed
from restante.models.accounts import PrincipalKind
from restante.permissions.roles import Permission

router = Router(admin, tag="Credentials")


class CreateCredentialRequest(RequestModel):
    """A request to generate a client secret or to register a public key."""

    type: Literal["client_secret", "public_jwk"] = Field(
        description="`client_secret` generates a secret. `public_jwk` registers a public key."
    )
    public_jwk: dict[str, Any] | None = Field(
        default=None,
        description="The public key as a JWK: Ed25519, P-256, or RSA with at least 2048 bits. "
        "Required if `type` is `public_jwk`, and not allowed otherwise.",
    )


class ClientCredential(responses.ResponseModel):
    """An active credential of an agent or a service."""

    credential_id: responses.PublicId
    type: Literal["client_secret", "public_jwk", "device"] = Field(validation_alias="kind")
    created_at: responses.UtcTimestamp
    expires_at: responses.UtcTimestamp | None = Field(
        description="When a device login expires. Null for other types."
    )
    host: str | None = Field(
        description="The host name that a device reported when it signed in, or the host that a "
        "browser login redirected to."
    )
    public_jwk: dict[str, str] | None
    description: responses.OptionalText = Field(
        default=None,
        description="The MCP or A2A client of a browser login, which has the type `device`.",
    )


class CreateCredentialResponse(ClientCredential):
    """The new credential. A `client_secret` is returned only once."""

    client_id: str
    client_secret: responses.OptionalText = Field(default=None, validation_alias="secret")


class CredentialList(responses.ResponseModel):
    """A page of active credentials, oldest first."""

    credentials: responses.PageItems[ClientCredential]
    next_page_token: responses.NextPageToken


class RevokeCredentialResponse(responses.ResponseModel):
    """The revoked credential, which can no longer be used to authenticate."""

    credential_id: str
    revoked_at: responses.UtcTimestamp


_SECRET_EXAMPLE: dict[str, Any] = {
    "credential_id": schemas.KEY_ID,
    "type": "client_secret",
    "created_at": schemas.CREATED_AT,
    "expires_at": None,
    "host": None,
    "public_jwk": None,
}
_KEY_EXAMPLE: dict[str, Any] = {**_SECRET_EXAMPLE, "type": "public_jwk", "public_jwk": schemas.JWK}


def _register_routes(kind: PrincipalKind, prefix: str, noun: str, client_id: str) -> None:
    """Register the credential routes for agents or for services.

    Args:
        kind: The kind of client.
        prefix: The URL rule of one client.
        noun: The kind with its article, such as "an agent", for the OpenAPI summaries.
        client_id: The ID to use in the OpenAPI examples.
    """
    id_parameter = f"{kind}_id"

    @router.get(
        f"{prefix}/credentials",
        name=f"list_{kind}_credentials",
        access=any_permission(Permission.AGENTS_READ),
        summary=f"List {noun}'s credentials",
        description="Returns the active credentials, including device logins. Secrets are never "
        "included.",
        response_examples={
            "basic": {"credentials": [_SECRET_EXAMPLE, _KEY_EXAMPLE], "next_page_token": None}
        },
    )
    def list_page(session: Session, call: ApiRequest, query: ListQuery) -> CredentialList:
        public_id = call.path[id_parameter]
        page = credentials.list_credentials(session, call.admin, kind, public_id, **query.paging)
        return CredentialList.of(page)

    @router.post(
        f"{prefix}/credentials",
        name=f"create_{kind}_credential",
        access=any_permission(Permission.CREDENTIALS_WRITE),
        summary=f"Create a credential for {noun}",
        description="Generates a client secret, or registers a public key for "
        f"`private_key_jwt`. A client can have 2 secrets and {credentials.MAX_PUBLIC_KEYS} public keys "
        "at once. To rotate a secret, create a second one, deploy it and then revoke the "
        "first.\n\n"
        "A credential gives access to all of the client's scopes. Your token therefore needs "
        "every `tenant:` scope that the client has. It also needs `tenant:grants:write` if "
        "the client has other scopes that your token lacks.\n\n"
        "This endpoint accepts an `Idempotency-Key` only when you register a public key.",
        examples={
            "client secret": {"type": "client_secret"},
            "public key": {"type": "public_jwk", "public_jwk": schemas.JWK},
        },
        response_examples={
            "client secret": {
                **_SECRET_EXAMPLE,
                "client_id": client_id,
                "client_secret": schemas.CLIENT_SECRET,
            },
            "public key": {**_KEY_EXAMPLE, "client_id": client_id},
        },
        status=201,
        problems=(TooManyKeys,),
        idempotent=True,
    )
    def create(
        session: Session, call: ApiRequest, body: CreateCredentialRequest
    ) -> CreateCredentialResponse:
        caller, public_id = call.admin, call.path[id_parameter]
        if body.type == "client_secret":
            reject_idempotency_key(call)
            if body.public_jwk is not None:
                raise ValidationFailed.at(
                    "/public_jwk", 'is allowed only when type is "public_jwk"'
                )
            credential, secret = credentials.add_secret(session, caller, kind, public_id)
            return CreateCredentialResponse.of(credential, client_id=public_id, secret=secret)
        jwk = body.public_jwk
        if jwk is None:
            raise ValidationFailed.at("/public_jwk", 'is required when type is "public_jwk"')
        credential_id = run_once(
            session,
            call,
            lambda: credentials.add_key(session, caller, kind, public_id, public_jwk=jwk).public_id,
        )
        credential = credentials.read_credential(session, caller, kind, public_id, credential_id)
        return CreateCredentialResponse.of(credential, client_id=public_id)

    @router.delete(
        f"{prefix}/credentials/<credential_id>",
        name=f"revoke_{kind}_credential",
        access=any_permission(Permission.CREDENTIALS_WRITE),
        summary=f"Revoke {noun}'s credential",
        description="Revokes a credential, together with its access tokens, signing keys and "
        "device login. The change takes effect immediately. You can safely retry this request.",
        response_examples={
            "revoked": {"credential_id": schemas.KEY_ID, "revoked_at": schemas.LATER}
        },
    )
    def revoke(session: Session, call: ApiRequest, credential_id: str) -> RevokeCredentialResponse:
        public_id = call.path[id_parameter]
        revoked_at = credentials.revoke_credential(
            session, call.admin, kind, public_id, credential_id
        )
        return RevokeCredentialResponse(credential_id=credential_id, revoked_at=revoked_at)


_register_routes(PrincipalKind.AGENT, "/agents/<agent_id>", "an agent", schemas.AGENT_ID)
_register_routes(PrincipalKind.SERVICE, "/services/<service_id>", "a service", schemas.SERVICE_ID)
