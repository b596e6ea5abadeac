"""Endpoints for an agent to register, verify, update and remove its callbacks (webhooks).

The views that send a verification challenge take no session, because an outbound request must not
run inside a transaction.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import BeforeValidator, Field

from blueprints.agents.blueprint import agents
from blueprints.api import schemas
from blueprints.api.auth import describe_route, own_agent
from blueprints.api.call import NO_STORE, Affects, ApiRequest, ApiResponse, build_audit_context
from blueprints.api.callback_schemas import (
    CALLBACK_EXAMPLE,
    TAG,
    Webhook,
    attempts_endpoint,
    serialize_attempts,
    serialize_callback,
)
from blueprints.api.endpoint import REPLAY_HEADERS, Endpoint, reject_idempotency_key
from blueprints.api.fields import ListQuery, RequestModel, ResponseModel, Slug, coerce_whole_float
from blueprints.api.parsing import idempotency_key
from blueprints.api.schemas import TimestampText
from restante.audit.entries import Action
from restante.auth.denials import DeniedRequest
from restante.egress.url import Target
from restante.errors import (
    CallbackConflict,
    CallbackRefused,
    ChallengeFailed,
    PageTokenInvalid,
    ValidationFailed,
)
from restante.inbox.envelope import format_timestamp
from restante.inbox.publishing.idempotency import request_hash
from restante.permissions.scopes import ScopeAction
from restante.storage.transaction import Session
from restante.webhooks import registration
from restante.webhooks.attempts import list_own_attempts
from restante.webhooks.callbacks import (
    Callback,
    CallbackMode,
    decode_callback_id,
    find_callback,
    list_agent_callbacks,
)
from restante.webhooks.challenger import RegistrationKey
from restante.webhooks.registration import (
    DEFAULT_IN_FLIGHT,
    MAX_IN_FLIGHT,
    CallbackConfig,
    check_callback_url,
    describe_url_error,
)
from restante_server.extensions import app_state

ACCESS = own_agent(ScopeAction.CALLBACK)
MAX_PROJECTS = 50
Projects = Annotated[list[Slug], Field(min_length=1, max_length=MAX_PROJECTS)]
MaxInFlight = Annotated[int, Field(ge=1, le=MAX_IN_FLIGHT), BeforeValidator(coerce_whole_float)]
CHALLENGE_PROBLEMS = (CallbackRefused, ChallengeFailed, CallbackConflict)


class CheckWebhookUrlRequest(RequestModel):
    """A URL to check against the rules for callbacks."""

    url: str


class CreateWebhookRequest(RequestModel):
    """A callback to register.

    `secret` must have at least 32 bytes. A secret that starts with `whsec_` is read as base64.
    """

    url: str
    secret: str
    mode: Literal["notify", "deliver"]
    projects: Projects | None = None
    max_in_flight: MaxInFlight | None = None


class CheckWebhookUrlResponse(ResponseModel):
    """The URL passed the checks that need no DNS lookup."""

    allowed: Literal[True]


class WebhookList(ResponseModel):
    """A page of callbacks, oldest first."""

    callbacks: list[Webhook]
    next_page_token: str | None


@Endpoint(
    method="POST",
    access=ACCESS,
    tag=TAG,
    summary="Check a URL",
    description="Whether a URL would be taken, judged by its text alone: nothing is looked up and nobody is "
    "called.",
    body=CheckWebhookUrlRequest,
    examples={"plain": {"url": "https://hooks.example.com/restante"}},
    response=CheckWebhookUrlResponse,
    response_examples={"allowed": {"allowed": True}},
    problems=(CallbackRefused,),
).route(agents, "/callbacks/check", changes=Affects.CALLBACKS)
def check_webhook_url(session: Session, call: ApiRequest) -> ApiResponse:
    """Check a callback URL without resolving or calling it."""
    check_callback_url(call.body.url, app_state().challenger.policy)
    return ApiResponse({"allowed": True})


@Endpoint(
    method="POST",
    access=ACCESS,
    tag=TAG,
    summary="Register a callback",
    description="The receiver is challenged at once: it is posted `{type: callback_challenge, callback_id, "
    "challenge, expires_at}` and answers 200 with `{challenge_response}`, the lower-case hex of "
    "HMAC-SHA256(secret, challenge), within 5 s. Right: it waits for approval by an administrator. Wrong: "
    "422 `challenge-failed`, and it is there, to be challenged again. Ten challenges an hour go to a host. "
    "`notify` tells that something is there, `deliver` claims events and posts them.",
    body=CreateWebhookRequest,
    examples={
        "plain": {
            "url": "https://hooks.example.com/restante",
            "secret": "whsec_C2FVsBQIhrscChlQIMV+b5sSYYsooboDXR5Cd5rDEPg=",
            "mode": "notify",
        },
        "all": {
            "url": "https://hooks.example.com/restante",
            "secret": "whsec_C2FVsBQIhrscChlQIMV+b5sSYYsooboDXR5Cd5rDEPg=",
            "mode": "deliver",
            "projects": ["main"],
            "max_in_flight": 5,
        },
    },
    response=Webhook,
    response_examples={"registered": CALLBACK_EXAMPLE},
    status=201,
    problems=CHALLENGE_PROBLEMS,
    idempotent=True,
).route_without_transaction(agents, "/callbacks", changes=Affects.CALLBACKS)
def create_webhook(call: ApiRequest) -> ApiResponse:
    """Register a callback and send its verification challenge."""
    body: CreateWebhookRequest = call.body
    challenger = app_state().challenger
    projects = _authorize_projects(call, body.projects)
    config = CallbackConfig(
        _check_url_and_audit(call, body.url),
        CallbackMode(body.mode),
        projects,
        body.max_in_flight or DEFAULT_IN_FLIGHT,
    )
    header_value = idempotency_key(call.http_request)
    key = None
    if header_value is not None:
        key = RegistrationKey(
            header_value,
            request_hash(call.http_request.method, call.http_request.path, call.raw_body),
        )
    callback, replayed = challenger.register(
        call.principal,
        config,
        secret=body.secret,
        audit=build_audit_context(call.http_request, call.principal),
        key=key,
    )
    return ApiResponse(serialize_callback(callback), 201, REPLAY_HEADERS if replayed else NO_STORE)


@Endpoint(
    method="GET",
    access=ACCESS,
    tag=TAG,
    summary="List callbacks",
    description="The agent's callbacks that are not removed, without their secrets.",
    query=ListQuery,
    response=WebhookList,
    response_examples={"one": {"callbacks": [CALLBACK_EXAMPLE], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(agents, "/callbacks")
def list_webhooks(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of the caller's callbacks."""
    query: ListQuery = call.query
    page = list_agent_callbacks(session, call.principal, limit=query.limit, token=query.page_token)
    return ApiResponse(
        {
            "callbacks": list(map(serialize_callback, page.callbacks)),
            "next_page_token": page.next_page_token,
        }
    )


@Endpoint(
    method="GET",
    access=ACCESS,
    tag=TAG,
    summary="Read a callback",
    description="How it stands, without its secrets.",
    response=Webhook,
    response_examples={"one": CALLBACK_EXAMPLE},
).route(agents, "/callbacks/<callback_id>")
def get_webhook(session: Session, call: ApiRequest) -> ApiResponse:
    """Return one of the caller's callbacks."""
    agent = call.principal
    callback = find_callback(session, agent.tenant_id, call.path["callback_id"], agent_id=agent.id)
    return ApiResponse(serialize_callback(callback))


@attempts_endpoint(ACCESS, TAG).route(agents, "/callbacks/<callback_id>/attempts")
def list_webhook_attempts(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of a callback's delivery attempts."""
    query: ListQuery = call.query
    agent, callback_id = call.principal, call.path["callback_id"]
    page = list_own_attempts(session, agent, callback_id, limit=query.limit, token=query.page_token)
    return ApiResponse(serialize_attempts(page))


def _authorize_projects(call: ApiRequest, slugs: list[str] | None) -> tuple[str, ...] | None:
    """Return the slugs without duplicates. Raise InsufficientScope if the token does not cover one."""
    for slug in slugs or ():
        call.principal.require(ScopeAction.CALLBACK, slug)
    return _deduplicate(slugs)


def _deduplicate(slugs: list[str] | None) -> tuple[str, ...] | None:
    return None if slugs is None else tuple(dict.fromkeys(slugs))


def _check_url_and_audit(call: ApiRequest, url: str) -> Target:
    """Check a callback URL and return it in canonical form.

    A rejected URL is recorded in the audit log with the rule that it broke. Like other rejections,
    it is recorded at most once a minute per caller and rule, so that a client cannot flood the log.

    Raises:
        CallbackRefused: The URL is not allowed.
    """
    state = app_state()
    try:
        return check_callback_url(url, state.challenger.policy)
    except CallbackRefused as error:
        audit, caller_id = (
            build_audit_context(call.http_request, call.principal),
            call.principal.public_id,
        )
        reason, route = describe_url_error(error), describe_route(call.http_request)
        action = Action.CALLBACK_REGISTER
        state.denials.record(
            DeniedRequest(audit, caller_id, kind=reason, target=route, reason=reason, action=action)
        )
        raise


class UpdateWebhookRequest(RequestModel):
    """Changes to a callback.

    Omitted fields are unchanged. `projects: null` selects all projects granted to the agent.
    """

    url: str | None = None
    mode: Literal["notify", "deliver"] | None = None
    projects: Projects | None = None
    max_in_flight: MaxInFlight | None = None


class RotateWebhookSecretRequest(RequestModel):
    """The callback's new secret."""

    secret: str


class RotateWebhookSecretResponse(ResponseModel):
    """The time at which the new secret took effect.

    For one more day, deliveries are also signed with the previous secret.
    """

    callback_id: str
    changed_at: TimestampText


class DeleteWebhookResponse(ResponseModel):
    """The removed callback, which receives no further deliveries."""

    callback_id: str
    status: Literal["removed"]


@Endpoint(
    method="POST",
    access=ACCESS,
    tag=TAG,
    summary="Challenge a callback again",
    description="As at its registration, with the newest secret. Right: one that waited for it waits for "
    "approval now; one that is active or suspended stays that.",
    response=Webhook,
    response_examples={"challenged": CALLBACK_EXAMPLE},
    problems=CHALLENGE_PROBLEMS,
).route_without_transaction(agents, "/callbacks/<callback_id>/challenge", changes=Affects.CALLBACKS)
def challenge_webhook(call: ApiRequest) -> ApiResponse:
    """Send a new verification challenge to a callback."""
    callback = app_state().challenger.rechallenge(
        call.principal,
        decode_callback_id(call.path["callback_id"]),
        audit=build_audit_context(call.http_request, call.principal),
    )
    return ApiResponse(serialize_callback(callback))


@Endpoint(
    method="PATCH",
    access=ACCESS,
    tag=TAG,
    summary="Change a callback",
    description="Another `url`, `mode` or other `projects` start over: it is challenged at once, and waits "
    "for approval again; nothing goes out meanwhile. A failed challenge leaves it `challenge_failed`, "
    "changed. `max_in_flight` alone is just set.",
    body=UpdateWebhookRequest,
    examples={
        "another address": {"url": "https://hooks.example.com/v2"},
        "less at once": {"max_in_flight": 2},
    },
    response=Webhook,
    response_examples={"changed": CALLBACK_EXAMPLE},
    problems=CHALLENGE_PROBLEMS,
).route_without_transaction(agents, "/callbacks/<callback_id>", changes=Affects.CALLBACKS)
def update_webhook(call: ApiRequest) -> ApiResponse:
    """Update a callback. A new URL, mode or project list needs a new challenge and approval."""
    body: UpdateWebhookRequest = call.body
    if not body.model_fields_set:
        raise ValidationFailed.at(
            "", "names nothing to change; give url, mode, projects or max_in_flight"
        )
    for name in body.model_fields_set - {"projects"}:
        if getattr(body, name) is None:
            raise ValidationFailed.at(f"/{name}", "must not be null; leave it out, and it stays")
    if "projects" in body.model_fields_set:
        _authorize_projects(call, body.projects)
    target = None if body.url is None else _check_url_and_audit(call, body.url)
    policy = app_state().challenger.policy

    def apply_changes(current: Callback) -> CallbackConfig:
        return CallbackConfig(
            target or check_callback_url(current.url, policy),
            current.mode if body.mode is None else CallbackMode(body.mode),
            _deduplicate(body.projects)
            if "projects" in body.model_fields_set
            else current.projects,
            current.max_in_flight if body.max_in_flight is None else body.max_in_flight,
        )

    audit = build_audit_context(call.http_request, call.principal)
    callback = app_state().challenger.change(
        call.principal, call.path["callback_id"], apply_changes, audit=audit
    )
    return ApiResponse(serialize_callback(callback))


@Endpoint(
    method="POST",
    access=ACCESS,
    tag=TAG,
    summary="Change a callback's secret",
    description="Deliveries are signed with both for a day, a challenge is answered with this one. No "
    "Idempotency-Key: the body is a secret.",
    body=RotateWebhookSecretRequest,
    examples={"plain": {"secret": "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSwXR5Cd5rDEPk="}},
    response=RotateWebhookSecretResponse,
    response_examples={
        "changed": {"callback_id": schemas.CALLBACK_ID, "changed_at": schemas.LATER}
    },
).route(agents, "/callbacks/<callback_id>/secret", changes=Affects.CALLBACKS)
def rotate_webhook_secret(session: Session, call: ApiRequest) -> ApiResponse:
    """Rotate a callback's secret."""
    reject_idempotency_key(call)
    changed_at = registration.change_secret(
        session,
        call.principal,
        decode_callback_id(call.path["callback_id"]),
        app_state().challenger.secrets,
        secret=call.body.secret,
        audit=build_audit_context(call.http_request, call.principal),
    )
    return ApiResponse(
        {"callback_id": call.path["callback_id"], "changed_at": format_timestamp(changed_at)}
    )


@Endpoint(
    method="DELETE",
    access=ACCESS,
    tag=TAG,
    summary="Remove a callback",
    description="For good: no delivery begins any more, its secrets are deleted, and what it had not "
    "delivered waits to be pulled.",
    response=DeleteWebhookResponse,
    response_examples={"removed": {"callback_id": schemas.CALLBACK_ID, "status": "removed"}},
).route(agents, "/callbacks/<callback_id>", changes=Affects.CALLBACKS)
def delete_webhook(session: Session, call: ApiRequest) -> ApiResponse:
    """Remove a callback permanently."""
    callback_id, audit = (
        decode_callback_id(call.path["callback_id"]),
        build_audit_context(call.http_request, call.principal),
    )
    registration.remove(session, call.principal, callback_id, audit=audit)
    return ApiResponse({"callback_id": call.path["callback_id"], "status": "removed"})
