"""Endpoints to list, create and revoke credentials. Agents and services have the same routes."""

from __future__ import annotations

from typing import Any, Literal

from pydantic import Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api import schemas
from blueprints.api.call import Affects, ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint, Handler, idempotent, reject_idempotency_key
from blueprints.api.fields import ListQuery, NextPageToken, RequestModel, ResponseModel
from blueprints.api.schemas import TimestampText
from restante.auth.credentials import (
    MAX_PUBLIC_KEYS,
    Credential,
    add_key,
    add_secret,
    list_credentials,
    read_credential,
    revoke_credential,
)
from restante.errors import (
    IdempotencyInFlight,
    IdempotencyKeyReused,
    PageTokenInvalid,
    TooManyKeys,
    ValidationFailed,
)
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.storage.clock import format_timestamp
from restante.storage.transaction import Session

TAG = "Credentials"
_JWK_EXAMPLE = {"kty": "OKP", "crv": "Ed25519", "x": "oVr7WXWFMGYqOGAIQsD4XbBIp3nNtbCRY3LzLcBYY9Q"}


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


class ClientCredential(ResponseModel):
    """An active credential of an agent or a service."""

    credential_id: str
    type: Literal["client_secret", "public_jwk", "device", "a2a_push"]
    created_at: TimestampText
    expires_at: TimestampText | None = Field(
        description="When a device login or an A2A push token expires. Null for other types."
    )
    host: str | None = Field(
        description="The host name that a device reported when it signed in, or the host that a "
        "browser login redirected to."
    )
    public_jwk: dict[str, str] | None
    description: str | None = Field(
        default=None,
        description="The inbox and project that an A2A push token publishes to, or the MCP client "
        "of a browser login. A browser login has the type `device`.",
    )


class CreateCredentialResponse(ClientCredential):
    """The new credential. A `client_secret` is returned only once."""

    client_id: str
    client_secret: str | None = None


class CredentialList(ResponseModel):
    """A page of active credentials, oldest first."""

    credentials: list[ClientCredential]
    next_page_token: NextPageToken


class RevokeCredentialResponse(ResponseModel):
    """The revoked credential, which can no longer be used to authenticate."""

    credential_id: str
    revoked_at: TimestampText


_SECRET_EXAMPLE: dict[str, Any] = {
    "credential_id": schemas.KEY_ID,
    "type": "client_secret",
    "created_at": schemas.CREATED_AT,
    "expires_at": None,
    "host": None,
    "public_jwk": None,
}
_KEY_EXAMPLE: dict[str, Any] = {**_SECRET_EXAMPLE, "type": "public_jwk", "public_jwk": _JWK_EXAMPLE}


def _register_route(endpoint: Endpoint, rule: str, name: str, handler: Handler) -> None:
    """Register a handler under `name`, which becomes its OpenAPI operation ID."""
    handler.__name__ = name
    endpoint.route(admin, rule, changes=Affects.AGENTS)(handler)


def _register_routes(kind: PrincipalKind, prefix: str, noun: str, client_id: str) -> None:
    """Register the credential routes for agents or for services.

    Args:
        kind: The kind of client.
        prefix: The URL rule of one client.
        noun: The kind with its article, such as "an agent", for the OpenAPI summaries.
        client_id: The ID to use in the OpenAPI examples.
    """
    id_parameter = f"{kind}_id"

    def list_page(session: Session, call: ApiRequest) -> ApiResponse:
        query: ListQuery = call.query
        page = list_credentials(
            session,
            current_admin(call),
            kind,
            call.path[id_parameter],
            limit=query.limit,
            token=query.page_token,
        )
        credentials = list(map(_serialize_credential, page.items))
        return ApiResponse({"credentials": credentials, "next_page_token": page.next_token})

    def create(session: Session, call: ApiRequest) -> ApiResponse:
        return _create_credential(session, call, kind, call.path[id_parameter])

    def revoke(session: Session, call: ApiRequest) -> ApiResponse:
        credential_id = call.path["credential_id"]
        revoked_at = revoke_credential(
            session, current_admin(call), kind, call.path[id_parameter], credential_id
        )
        return ApiResponse(
            {"credential_id": credential_id, "revoked_at": format_timestamp(revoked_at)}
        )

    _register_route(
        Endpoint(
            method="GET",
            access=any_permission(Permission.AGENTS_READ),
            tag=TAG,
            summary=f"List {noun}'s credentials",
            description="Returns the active credentials, including device logins and A2A push "
            "tokens. Secrets are never included.",
            query=ListQuery,
            response=CredentialList,
            response_examples={
                "basic": {"credentials": [_SECRET_EXAMPLE, _KEY_EXAMPLE], "next_page_token": None}
            },
            problems=(PageTokenInvalid,),
        ),
        f"{prefix}/credentials",
        f"list_{kind}_credentials",
        list_page,
    )
    _register_route(
        Endpoint(
            method="POST",
            access=any_permission(Permission.CREDENTIALS_WRITE),
            tag=TAG,
            summary=f"Create a credential for {noun}",
            description="Generates a client secret, or registers a public key for "
            f"`private_key_jwt`. A client can have 2 secrets and {MAX_PUBLIC_KEYS} public keys "
            "at once. To rotate a secret, create a second one, deploy it and then revoke the "
            "first.\n\n"
            "A credential gives access to all of the client's scopes. Your token therefore needs "
            "every `tenant:` scope that the client has. It also needs `tenant:grants:write` if "
            "the client has other scopes that your token lacks.\n\n"
            "This endpoint accepts an `Idempotency-Key` only when you register a public key.",
            body=CreateCredentialRequest,
            examples={
                "client secret": {"type": "client_secret"},
                "public key": {"type": "public_jwk", "public_jwk": _JWK_EXAMPLE},
            },
            response=CreateCredentialResponse,
            response_examples={
                "client secret": {
                    **_SECRET_EXAMPLE,
                    "client_id": client_id,
                    "client_secret": "rst_h3Zk8Wm1Qx5vT9bN2cR7yLp4Ds6Ff0Gj-aEiOuKqVMs",
                },
                "public key": {**_KEY_EXAMPLE, "client_id": client_id},
            },
            status=201,
            problems=(TooManyKeys, IdempotencyKeyReused, IdempotencyInFlight),
            idempotent=True,
        ),
        f"{prefix}/credentials",
        f"create_{kind}_credential",
        create,
    )
    _register_route(
        Endpoint(
            method="DELETE",
            access=any_permission(Permission.CREDENTIALS_WRITE),
            tag=TAG,
            summary=f"Revoke {noun}'s credential",
            description="Revokes a credential, together with its access tokens, signing keys, "
            "A2A push tokens and device login. The change takes effect immediately. You "
            "can safely retry this request.",
            response=RevokeCredentialResponse,
            response_examples={
                "revoked": {"credential_id": schemas.KEY_ID, "revoked_at": schemas.LATER}
            },
        ),
        f"{prefix}/credentials/<credential_id>",
        f"revoke_{kind}_credential",
        revoke,
    )


def _create_credential(
    session: Session, call: ApiRequest, kind: PrincipalKind, public_id: str
) -> ApiResponse:
    body: CreateCredentialRequest = call.body
    caller = current_admin(call)
    if body.type == "client_secret":
        reject_idempotency_key(call)
        if body.public_jwk is not None:
            raise ValidationFailed.at("/public_jwk", 'is allowed only when type is "public_jwk"')
        credential = add_secret(session, caller, kind, public_id)
        secret_fields = {"client_id": public_id, "client_secret": credential.secret}
        return ApiResponse({**_serialize_credential(credential), **secret_fields}, 201)
    jwk = body.public_jwk
    if jwk is None:
        raise ValidationFailed.at("/public_jwk", 'is required when type is "public_jwk"')
    return idempotent(
        session,
        call,
        lambda: add_key(session, caller, kind, public_id, public_jwk=jwk).public_id,
        render=lambda credential_id: {
            **_serialize_credential(
                read_credential(session, caller, kind, public_id, credential_id)
            ),
            "client_id": public_id,
        },
    )


def _serialize_credential(credential: Credential) -> dict[str, Any]:
    return {
        "credential_id": credential.public_id,
        "type": credential.kind,
        "created_at": format_timestamp(credential.created_at),
        "expires_at": format_timestamp(credential.expires_at),
        "host": credential.host,
        "public_jwk": credential.public_jwk,
        **({"description": credential.description} if credential.description else {}),
    }


_register_routes(PrincipalKind.AGENT, "/agents/<agent_id>", "an agent", schemas.AGENT_ID)
_register_routes(PrincipalKind.SERVICE, "/services/<service_id>", "a service", schemas.SERVICE_ID)
