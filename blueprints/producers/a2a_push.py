"""Receive A2A (Agent2Agent protocol) push notifications as inbox events.

A publisher creates a push token at `/receivers` and gives it to an A2A server, which then posts
task updates to `/notifications`.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

import orjson
from flask import Blueprint, Response, request
from pydantic import Field

from blueprints.api import schemas
from blueprints.api.auth import PUBLISH_ACCESS, authenticate_claims, public, requires
from blueprints.api.body_limits import BodyLimit
from blueprints.api.call import ApiRequest
from blueprints.api.endpoint import Router
from blueprints.api.fields import AgentAddress, RequestModel, Slug
from blueprints.api.idempotency import reject_idempotency_key
from blueprints.api.parsing import read_bytes
from blueprints.api.problems import MalformedJson
from blueprints.api.raw_json import InvalidJsonObject, RawJson, read_object
from blueprints.api.responses import ResponseModel, UtcTimestamp
from blueprints.producers.schemas import check_size
from restante.a2a.push import TOKEN_HEADER, PushToken, PushTokenCodec, parse_notification
from restante.a2a.push_credentials import MAX_LIVE, create_push_credential
from restante.accounts.names import NO_CONTROLS_MESSAGE, has_no_controls, resolve_agent_id
from restante.auth.signatures.errors import SignatureMissing
from restante.errors import (
    RecipientRefused,
    TokenTooOld,
    TooManyKeys,
    Unauthenticated,
    ValidationFailed,
)
from restante.inbox.provenance import check_type
from restante.inbox.publishing.publication import Publication
from restante.inbox.publishing.publish import publish, write_events
from restante.inbox.publishing.recipients import check_recipients, report_addresses_as_given
from restante.permissions.scopes import ScopeAction
from restante.session import Session
from restante.storage.clock import from_unix_time
from restante.storage.ids import Prefix, encode_id
from restante_server.extensions import app_state

blueprint = Blueprint("a2a_push", __name__, url_prefix="/api/v1/a2a")
router = Router(blueprint, tag="A2A")
NOTIFICATIONS_PATH = "/notifications"
A2A_JSON = "application/a2a+json"
MAX_LIFETIME_DAYS = 30


class InvalidPushToken(Unauthenticated):
    """The X-A2A-Notification-Token is missing or invalid. Get one from POST /api/v1/a2a/receivers."""


class CreatePushTokenRequest(RequestModel):
    """The recipient, project and lifetime of a push token."""

    recipient: AgentAddress = Field(
        description="The name or ID of the agent that receives the notifications."
    )
    project: Slug = Field(
        description="The project's slug. The recipient needs a grant in the project."
    )
    expires_in_seconds: Annotated[int, Field(ge=60, le=MAX_LIFETIME_DAYS * 86_400)] = Field(
        default=86_400, description="The token's lifetime, in seconds."
    )


class CreatePushTokenResponse(ResponseModel):
    """The `url` and `token` to use in an A2A push notification configuration."""

    url: str = Field(description="The URL that the A2A server posts notifications to.")
    token: str = Field(description="The push token, which is returned only once.")
    credential_id: str = Field(description="The ID that an administrator uses to revoke the token.")
    expires_at: UtcTimestamp


@router.post(
    "/receivers",
    access=PUBLISH_ACCESS,
    summary="Create an A2A push token",
    description="Returns a `url` and a `token` for an A2A server's push notification "
    "configuration. Each notification becomes an event in the recipient's inbox, with the type "
    "`a2a.task`, `a2a.message`, `a2a.status-update` or `a2a.artifact-update`. The notification "
    "is the payload, and the task ID is the correlation ID and ordering key. You are recorded as "
    "the sender, so use a separate service for each A2A server that you need to identify.\n\n"
    "You can revoke the token at `POST /oauth/revoke`, and administrators can manage it as one "
    "of your credentials. It also stops working if you lose the publish scope, or if the "
    f"credential that created it is revoked. You can have up to {MAX_LIVE} active push tokens.\n\n"
    "The access token must be at most 60 seconds old. If the tenant requires signatures, only "
    "services can create push tokens. This endpoint does not accept an `Idempotency-Key`, "
    "because the response contains a secret.",
    examples={"basic": {"recipient": schemas.AGENT_ID, "project": "main"}},
    response_examples={
        "created": {
            "url": "https://inbox.example/api/v1/a2a/notifications",
            "token": "rsta_AVr7WXWFMGYqOGAIQsD4XbBIp3nNtbCRY3LzLcBYY9Q",
            "credential_id": schemas.KEY_ID,
            "expires_at": schemas.LATER,
        }
    },
    status=201,
    problems=(RecipientRefused, TokenTooOld, TooManyKeys),
)
def create_push_token(
    session: Session, call: ApiRequest, body: CreatePushTokenRequest
) -> CreatePushTokenResponse:
    """Create a push token."""
    reject_idempotency_key(call)
    principal = call.principal
    if principal.must_sign:
        raise ValidationFailed.at(
            "",
            "Agents cannot create push tokens, because this tenant requires signed requests. "
            "Create the token as a service instead.",
        )
    principal.require(ScopeAction.PUBLISH, body.project)
    recipient_id = resolve_agent_id(session, principal.tenant_id, body.recipient)
    with report_addresses_as_given({body.recipient: recipient_id}):
        check_recipients(session, principal, [_empty_publication(recipient_id, body.project)])
    receiver = create_push_credential(
        session,
        principal,
        claims=call.claims,
        recipient_id=recipient_id,
        project=body.project,
        lifetime_seconds=body.expires_in_seconds,
        audit=call.audit,
    )
    return CreatePushTokenResponse(
        url=f"{app_state().settings.public_url}{blueprint.url_prefix}{NOTIFICATIONS_PATH}",
        token=PushTokenCodec(app_state().settings.secret_keys).encode(receiver),
        credential_id=encode_id(Prefix.KEY, receiver.claims.credential_id),
        expires_at=from_unix_time(receiver.expires_at),
    )


@blueprint.post(NOTIFICATIONS_PATH)
@requires(public("authenticated by its own push token"))
def receive_push_notification() -> Response:
    """Publish a push notification as an event, and return 204 once it is committed."""
    http_request = request._get_current_object()  # type: ignore[attr-defined] # noqa: SLF001 - Unwrap the proxy once, for speed.
    state = app_state()
    token = http_request.environ.get("HTTP_X_A2A_NOTIFICATION_TOKEN", "")
    receiver = PushTokenCodec(state.settings.secret_keys).decode(token)
    if receiver is None:
        raise InvalidPushToken(TOKEN_HEADER, presented=bool(token))
    try:
        caller = authenticate_claims(http_request, receiver.claims)
    except Unauthenticated as error:
        raise InvalidPushToken(error.reason, presented=True, bearer=error.bearer) from None
    publisher = caller.principal
    if publisher.must_sign:
        raise SignatureMissing
    publisher.require(ScopeAction.PUBLISH, receiver.project)
    state.rate_limiter.acquire(publisher.id)
    text = read_bytes(http_request, BodyLimit.PAYLOAD.size(state.settings), (A2A_JSON,))
    publication = read_notification(text, receiver, state.settings.payload_limit_bytes)

    def work(session: Session) -> None:
        publish(session, publisher, [publication])
        write_events(session)

    state.database.run(work)
    return Response(status=204)


def read_notification(text: bytes, receiver: PushToken, max_payload_bytes: int) -> Publication:
    """Convert a push notification to a publication.

    Raises MalformedJson, PayloadTooLarge and ValidationFailed.
    """
    try:
        orjson.loads(text)
        # Wrap the body in a field, so that the depth limit for payloads applies to it.
        payload: RawJson = read_object(b'{"payload":%b}' % text, frozenset({"payload"}))["payload"]
    except InvalidJsonObject as error:
        raise MalformedJson(str(error)) from None
    except orjson.JSONDecodeError as error:
        raise MalformedJson(f"The request body is not valid JSON: {error}.") from None
    # A null body is parsed as None, not as RawJson.
    is_object = type(payload) is RawJson and type(payload.value) is dict
    update = parse_notification(payload.value) if is_object else None
    if update is None:
        raise ValidationFailed.at(
            "",
            "The request body must be an A2A push notification: a task, a message or a task update.",
        )
    check_size([[payload]], [["recipient"]], max_payload_bytes, is_batch=False)
    check_type(payload.value.get("type"), "/type")
    if update.task is not None and not has_no_controls(update.task):
        raise ValidationFailed.at("/taskId", NO_CONTROLS_MESSAGE)
    return replace(
        _empty_publication(receiver.recipient_id, receiver.project),
        type=update.type,
        payload=payload.text,
        correlation_id=update.task,
        ordering_key=update.task,
    )


def _empty_publication(recipient_id: bytes, project: str) -> Publication:
    return Publication(recipients=(recipient_id,), project=project, type="a2a", payload=b"{}")
