"""A2A's push notifications as events of an inbox: where a token for them is got, and where they are sent."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from typing import Annotated

import orjson
from flask import Blueprint, Response, request
from pydantic import Field

from blueprints.api import schemas
from blueprints.api.auth import any_of, bearer, public, states
from blueprints.api.body_limits import BodyLimit
from blueprints.api.call import Call, Reply, origin_of
from blueprints.api.endpoint import Endpoint, refuse_key
from blueprints.api.fields import Answer, Body, IdText, Slug
from blueprints.api.parsing import read_bytes
from blueprints.api.problems import MalformedJson
from blueprints.api.raw_json import NoObject, Raw, read_object
from blueprints.api.schemas import WireInstant
from blueprints.producers.schemas import check_size
from restante.accounts.names import UNTIDY, is_tidy
from restante.auth.signatures.errors import SignatureMissing
from restante.bridges.a2a import TOKEN_FIELD, Receiver, Receivers, notification
from restante.bridges.push_credentials import MAX_LIVE, create_push_credential
from restante.errors import (
    RecipientRefused,
    TokenTooOld,
    TooManyKeys,
    Unauthenticated,
    ValidationFailed,
)
from restante.inbox.envelope import instant
from restante.inbox.provenance import check_type
from restante.inbox.publishing.publication import Publication
from restante.inbox.publishing.publish import publish, write
from restante.inbox.publishing.recipients import check_recipients
from restante.permissions.scopes import TenantScope, Verb
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session
from restante_server.extensions import house

blueprint = Blueprint("a2a", __name__, url_prefix="/api/v1/a2a")
NOTIFICATIONS = "/notifications"
A2A_JSON = "application/a2a+json"
MOST_DAYS = 30


class NoReceiver(Unauthenticated):
    """No valid X-A2A-Notification-Token came: POST /api/v1/a2a/receivers gives one."""


class ReceiverBody(Body):
    """Whose inbox, in which project, for how long."""

    recipient: IdText
    project: Annotated[Slug, Field(description="A project that the recipient has.")]
    expires_in_seconds: Annotated[int, Field(ge=60, le=MOST_DAYS * 86_400)] = 86_400


class MadeReceiver(Answer):
    """For the `url` and `token` of an A2A push notification configuration."""

    url: str
    token: str
    credential_id: str
    expires_at: WireInstant


@Endpoint(
    method="POST",
    access=any_of(Verb.PUBLISH, TenantScope.EVENTS_PUBLISH),
    tag="Publishing",
    summary="Get a token for A2A push notifications",
    description="An A2A server that is given this `url` and `token` sends what becomes of a task there, and "
    "each update is an event of the recipient's inbox: type `a2a.task`, `a2a.message`, `a2a.status-update` "
    "or `a2a.artifact-update`, the notification as its payload, the task's id as correlation_id and ordering "
    "key. Its producer is who asks for the token: make a service for each server that is to be told apart. "
    "The token is a credential of the caller: administrators can list and revoke it, and the caller can "
    "send it to `POST /oauth/revoke`. It also ends with the credential that created it and with the right "
    f"to publish. The access token must not be older than 60 s. At most {MAX_LIVE} tokens may be live. No "
    "Idempotency-Key: the answer is a secret that is not kept. If the tenant requires signatures, an "
    "agent cannot create a push token, because push notifications are not signed. Create it as a service.",
    body=ReceiverBody,
    examples={"a day": {"recipient": schemas.AGENT_ID, "project": "main"}},
    answer=MadeReceiver,
    answer_examples={
        "made": {
            "url": "https://inbox.example/api/v1/a2a/notifications",
            "token": "rsta_AVr7WXWFMGYqOGAIQsD4XbBIp3nNtbCRY3LzLcBYY9Q",
            "credential_id": schemas.KEY_ID,
            "expires_at": schemas.LATER,
        }
    },
    status=201,
    problems=(RecipientRefused, TokenTooOld, TooManyKeys),
).route(blueprint, "/receivers")
def make_receiver(session: Session, call: Call) -> Reply:
    """A token."""
    refuse_key(call)
    asked: ReceiverBody = call.body
    principal = call.principal
    if principal.must_sign:
        raise ValidationFailed.at(
            "",
            "an agent cannot create a push token, because this tenant requires signatures. "
            "Create it as a service.",
        )
    recipient_id = decode_id(Prefix.AGENT, asked.recipient)
    if recipient_id is None:
        raise RecipientRefused(recipients=[asked.recipient])
    principal.require(Verb.PUBLISH, asked.project)
    check_recipients(session, principal, [_publication(recipient_id, asked.project)])
    made = create_push_credential(
        session,
        principal,
        claims=call.claims,
        recipient_id=recipient_id,
        project=asked.project,
        lifetime_seconds=asked.expires_in_seconds,
        by=origin_of(call.request, principal),
    )
    return Reply(
        {
            "url": f"{house().settings.public_url}{blueprint.url_prefix}{NOTIFICATIONS}",
            "token": Receivers(house().settings.secret_keys).token(made),
            "credential_id": encode_id(Prefix.KEY, made.lender.credential_id),
            "expires_at": instant(
                datetime.fromtimestamp(made.expires_at, UTC).replace(tzinfo=None)
            ),
        },
        201,
    )


@blueprint.post(NOTIFICATIONS)
@states(public("is let in by a token of its own"))
def notify() -> Response:
    """Take a notification: 204 once it is an event."""
    asked = request._get_current_object()  # type: ignore[attr-defined] # noqa: SLF001 - Flask's own way
    here = house()
    token = asked.environ.get("HTTP_X_A2A_NOTIFICATION_TOKEN", "")
    receiver = Receivers(here.settings.secret_keys).read(token, now=here.authority.now())
    if receiver is None:
        raise NoReceiver(TOKEN_FIELD, presented=bool(token))
    try:
        _, lender = bearer(asked, receiver.lender)
    except Unauthenticated as ended:
        raise NoReceiver(ended.reason, presented=True, bearer=ended.bearer) from None
    if lender.must_sign:
        raise SignatureMissing
    lender.require(Verb.PUBLISH, receiver.project)
    here.rates.take(lender.id)
    text = read_bytes(asked, BodyLimit.PAYLOAD.size(here.settings), (A2A_JSON,))
    publication = read_notification(text, receiver, here.settings.payload_limit_bytes)

    def work(session: Session) -> None:
        publish(session, lender, [publication])
        write(session)

    here.database.run(work)
    return Response(status=204)


def read_notification(text: bytes, receiver: Receiver, most: int) -> Publication:
    """As a publication. Raises MalformedJson, PayloadTooLarge and ValidationFailed."""
    try:
        orjson.loads(text)
        # within a member it may be as deep as any payload
        payload: Raw = read_object(b'{"payload":%b}' % text, frozenset({"payload"}))["payload"]
    except (NoObject, orjson.JSONDecodeError) as error:
        raise MalformedJson(f"The body is no JSON: {error}") from None
    # null is no Raw
    is_object = type(payload) is Raw and type(payload.value) is dict
    told = notification(payload.value) if is_object else None
    if told is None:
        raise ValidationFailed.at(
            "", "must be a push notification of A2A: a task, a message or an update of one"
        )
    check_size([[payload]], [["recipient"]], most, many=False)
    check_type(payload.value.get("type"), "/type")
    if told.task is not None and not is_tidy(told.task):
        raise ValidationFailed.at("/taskId", UNTIDY)
    return replace(
        _publication(receiver.recipient_id, receiver.project),
        type=told.type,
        payload=payload.text,
        correlation_id=told.task,
        ordering_key=told.task,
    )


def _publication(recipient_id: bytes, project: str) -> Publication:
    return Publication(recipients=(recipient_id,), project=project, type="a2a", payload=b"{}")
