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
from blueprints.api.endpoint import REPLAY_HEADERS, Endpoint, hash_request, reject_idempotency_key
from blueprints.api.fields import (
    ListQuery,
    NextPageToken,
    RequestModel,
    ResponseModel,
    Slug,
    coerce_whole_float,
)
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
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import format_timestamp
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
    """A webhook URL to check."""

    url: str = Field(description="The URL to check.")


class CreateWebhookRequest(RequestModel):
    """A webhook to create."""

    url: str = Field(description="The HTTPS URL that the server posts to.")
    secret: str = Field(
        description="The secret for signing deliveries and verifying the challenge. It must have "
        "at least 32 bytes. A secret that starts with `whsec_` is decoded as base64."
    )
    mode: Literal["notify", "deliver"] = Field(
        description="`notify` sends a notification when events are available. `deliver` claims "
        "the events and sends them."
    )
    projects: Projects | None = Field(
        default=None,
        description="The projects to cover. Defaults to all projects in which the agent has the "
        "`callback` grant.",
    )
    max_in_flight: MaxInFlight | None = Field(
        default=None,
        description="The maximum number of deliveries in progress at once. Defaults to "
        f"{DEFAULT_IN_FLIGHT}.",
    )


class CheckWebhookUrlResponse(ResponseModel):
    """The URL passed the checks that need no DNS lookup."""

    allowed: Literal[True]


class WebhookList(ResponseModel):
    """A page of webhooks, oldest first."""

    callbacks: list[Webhook]
    next_page_token: NextPageToken


@Endpoint(
    method="POST",
    access=ACCESS,
    tag=TAG,
    summary="Check a webhook URL",
    description="Checks whether a URL is allowed for a webhook. The server does not resolve the "
    "host name or send a request.",
    body=CheckWebhookUrlRequest,
    examples={"basic": {"url": "https://hooks.example.com/restante"}},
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
    summary="Create a webhook",
    description="Registers a URL to receive the agent's events or notifications. The server "
    "immediately verifies the URL by posting a challenge: "
    "`{type: callback_challenge, callback_id, challenge, expires_at}`. The receiver must respond "
    "within 5 seconds with status 200 and `{challenge_response}`. That value is "
    "HMAC-SHA256(secret, challenge) in lowercase hex.\n\n"
    "If the challenge passes, the webhook waits for an administrator's approval. If it fails, "
    "the server saves the webhook and returns 422 `challenge-failed`, and you can retry the "
    "challenge. The server sends at most 10 challenges per hour to one host.",
    body=CreateWebhookRequest,
    examples={
        "basic": {
            "url": "https://hooks.example.com/restante",
            "secret": "whsec_C2FVsBQIhrscChlQIMV+b5sSYYsooboDXR5Cd5rDEPg=",
            "mode": "notify",
        },
        "all fields": {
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
            hash_request(call),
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
    summary="List webhooks",
    description="Returns the agent's webhooks, except deleted ones.",
    query=ListQuery,
    response=WebhookList,
    response_examples={"basic": {"callbacks": [CALLBACK_EXAMPLE], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(agents, "/callbacks")
def list_webhooks(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of the caller's callbacks."""
    query: ListQuery = call.query
    page = list_agent_callbacks(session, call.principal, limit=query.limit, token=query.page_token)
    return ApiResponse(
        {
            "callbacks": list(map(serialize_callback, page.items)),
            "next_page_token": page.next_token,
        }
    )


@Endpoint(
    method="GET",
    access=ACCESS,
    tag=TAG,
    summary="Get a webhook",
    description="Returns a webhook's settings and delivery status.",
    response=Webhook,
    response_examples={"basic": CALLBACK_EXAMPLE},
).route(agents, "/callbacks/<callback_id>")
def get_webhook(session: Session, call: ApiRequest) -> ApiResponse:
    """Return one of the caller's callbacks."""
    agent = call.principal
    callback = find_callback(session, agent.tenant_id, call.path["callback_id"], agent_id=agent.id)
    return ApiResponse(serialize_callback(callback))


@attempts_endpoint(ACCESS, TAG, "List delivery attempts").route(
    agents, "/callbacks/<callback_id>/attempts"
)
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

    A rejected URL is recorded in the audit log with the rule that it broke.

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
        state.denials.record(DeniedRequest(audit, caller_id, route, reason, action))
        raise


class UpdateWebhookRequest(RequestModel):
    """Changes to a webhook. Omitted fields are unchanged."""

    url: str | None = Field(default=None, description="The HTTPS URL that the server posts to.")
    mode: Literal["notify", "deliver"] | None = Field(
        default=None, description="`notify` sends notifications only. `deliver` sends the events."
    )
    projects: Projects | None = Field(
        default=None,
        description="The projects to cover. Null selects all projects in which the agent has the "
        "`callback` grant.",
    )
    max_in_flight: MaxInFlight | None = Field(
        default=None, description="The maximum number of deliveries in progress at once."
    )


class RotateWebhookSecretRequest(RequestModel):
    """The webhook's new secret."""

    secret: str = Field(
        description="The new secret. It must have at least 32 bytes. A secret that starts with "
        "`whsec_` is decoded as base64."
    )


class RotateWebhookSecretResponse(ResponseModel):
    """The time at which the new secret took effect."""

    callback_id: str
    changed_at: TimestampText


class DeleteWebhookResponse(ResponseModel):
    """The deleted webhook."""

    callback_id: str
    status: Literal["removed"]


@Endpoint(
    method="POST",
    access=ACCESS,
    tag=TAG,
    summary="Retry a webhook's challenge",
    description="Sends a new challenge, which the receiver must sign with the newest secret. If "
    "it passes, a webhook in the `challenge_failed` status moves to `pending_approval`. An "
    "active or suspended webhook keeps its status.",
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
    summary="Update a webhook",
    description="Updates a webhook. Changing `url`, `mode` or `projects` sends a new challenge "
    "and stops deliveries until an administrator approves the webhook again. If the challenge "
    "fails, the changes are saved and the status becomes `challenge_failed`. Changing only "
    "`max_in_flight` needs no approval.",
    body=UpdateWebhookRequest,
    examples={
        "new URL": {"url": "https://hooks.example.com/v2"},
        "lower concurrency": {"max_in_flight": 2},
    },
    response=Webhook,
    response_examples={"updated": CALLBACK_EXAMPLE},
    problems=CHALLENGE_PROBLEMS,
).route_without_transaction(agents, "/callbacks/<callback_id>", changes=Affects.CALLBACKS)
def update_webhook(call: ApiRequest) -> ApiResponse:
    """Update a callback. A new URL, mode or project list needs a new challenge and approval."""
    body: UpdateWebhookRequest = call.body
    if not body.model_fields_set:
        raise ValidationFailed.at(
            "", "The request has no fields to update. Provide url, mode, projects or max_in_flight."
        )
    for name in body.model_fields_set - {"projects"}:
        if getattr(body, name) is None:
            raise ValidationFailed.at(
                f"/{name}", "must not be null. Omit the field to keep its current value."
            )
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
    summary="Rotate a webhook's secret",
    description="Replaces the secret. For the next 24 hours, deliveries are signed with both the "
    "old and the new secret. Challenges use only the new secret. This endpoint does not accept "
    "an `Idempotency-Key`, because the request contains a secret.",
    body=RotateWebhookSecretRequest,
    examples={"basic": {"secret": "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSwXR5Cd5rDEPk="}},
    response=RotateWebhookSecretResponse,
    response_examples={
        "updated": {"callback_id": schemas.CALLBACK_ID, "changed_at": schemas.LATER}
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
    summary="Delete a webhook",
    description="Permanently deletes a webhook and its secrets. Undelivered events stay in the "
    "inbox, where the agent can claim them.",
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
