"""Endpoints for an agent to register, verify, update and remove its callbacks.

The views that send a verification challenge take no session, because an outbound request must not
run inside a transaction.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.agents.blueprint import agents
from blueprints.api_common import ApiRequest, Router, schemas
from blueprints.api_common.auth import describe_route, own_agent
from blueprints.api_common.callback_schemas import (
    CALLBACK_EXAMPLE,
    Callback,
    CallbackAttemptList,
    attempts_endpoint,
)
from blueprints.api_common.fields import JSON_INT, ListQuery, RequestModel, Slug
from blueprints.api_common.idempotency import hash_request, reject_idempotency_key
from blueprints.api_common.long_polling import count_as_waiting
from blueprints.api_common.parsing import idempotency_key
from blueprints.api_common.responses import NextPageToken, PageItems, ResponseModel, UtcTimestamp
from restante.audit.entries import Action
from restante.auth.denials import DeniedRequest
from restante.callbacks import callbacks
from restante.callbacks.headers import MAX_HEADERS
from restante.callbacks.monitoring.attempts import list_own_attempts
from restante.callbacks.registration import manage
from restante.callbacks.registration.challenger import RegistrationKey
from restante.callbacks.secrets import CREATE_SECRET
from restante.egress.url import Target
from restante.errors import CallbackConflict, CallbackRefused, ChallengeFailed, ValidationFailed
from restante.ids import Prefix, parse_id
from restante.models.callbacks import Callback as CallbackModel
from restante.models.callbacks import CallbackMode
from restante.permissions.scopes import ScopeAction
from restante_server.extensions import app_state

ACCESS = own_agent(ScopeAction.CALLBACK)
router = Router(agents, tag="Callbacks", access=ACCESS)
MAX_PROJECTS = 50
Projects = Annotated[list[Slug], Field(min_length=1, max_length=MAX_PROJECTS)]
MaxInFlight = Annotated[int, Field(ge=1, le=manage.MAX_IN_FLIGHT), JSON_INT]
TimeoutSeconds = Annotated[int, Field(ge=1, le=manage.MAX_TIMEOUT_SECONDS), JSON_INT]
CHALLENGE_PROBLEMS = (CallbackRefused, ChallengeFailed, CallbackConflict)


_CREATE_EXAMPLE = {
    "url": "https://hooks.example.com/restante",
    "secret": "whsec_C2FVsBQIhrscChlQIMV+b5sSYYsooboDXR5Cd5rDEPg=",
    "mode": "notify",
}


class CheckCallbackUrlRequest(RequestModel):
    """A callback URL to check."""

    url: str = Field(description="The URL to check.")


class CreateCallbackRequest(RequestModel):
    """A callback to create or update. The defaults apply only to a new callback."""

    url: str = Field(description="The HTTPS URL that the server posts to.")
    secret: str = Field(
        description="The secret for signing deliveries and verifying the challenge. "
        f"Create one with `{CREATE_SECRET}`."
    )
    mode: Literal["notify", "deliver"] | None = Field(
        default=None,
        description="`notify` sends a notification when events are available. `deliver` claims "
        "the events and sends them. Defaults to `deliver`.",
    )
    projects: Projects | None = Field(
        default=None,
        description="The projects to cover. Defaults to null, which selects all projects in which "
        "the agent has the `callback` grant.",
    )
    max_in_flight: MaxInFlight | None = Field(
        default=None,
        description="The maximum number of deliveries in progress at once. Defaults to "
        f"{manage.DEFAULT_IN_FLIGHT}.",
    )
    timeout_seconds: TimeoutSeconds | None = Field(
        default=None,
        description="How long the endpoint may work on one delivery. Defaults to "
        f"{manage.DEFAULT_TIMEOUT_SECONDS}.",
    )
    headers: dict[str, str] | None = Field(
        default=None,
        description=f"Up to {MAX_HEADERS} headers for the endpoint's gateway, such as "
        "`Authorization`. The server encrypts the values and never returns them. Headers that "
        "frame, route or sign the request are not allowed.",
    )


class CheckCallbackUrlResponse(ResponseModel):
    """The URL passed the checks that need no DNS lookup."""

    allowed: Literal[True]


class CallbackList(ResponseModel):
    """A page of callbacks, oldest first."""

    callbacks: PageItems[Callback]
    next_page_token: NextPageToken


@router.post(
    "/callbacks/check",
    summary="Check a callback URL",
    description="Checks whether a URL is allowed for a callback. The server does not resolve the "
    "host name or send a request.",
    examples={"basic": {"url": "https://hooks.example.com/restante"}},
    response_examples={"allowed": {"allowed": True}},
    problems=(CallbackRefused,),
)
def check_callback_url(
    session: Session, call: ApiRequest, body: CheckCallbackUrlRequest
) -> CheckCallbackUrlResponse:
    """Check a callback URL without resolving or calling it."""
    manage.check_callback_url(body.url, app_state().challenger.policy)
    return CheckCallbackUrlResponse(allowed=True)


@router.post(
    "/callbacks",
    summary="Create a callback",
    description="Registers a URL to receive the agent's events or notifications. The server "
    "immediately verifies the URL by posting a challenge: "
    "`{type: callback_challenge, callback_id, challenge, expires_at}`. The receiver must respond "
    "within 5 seconds with status 200 and `{challenge_response}`. That value is "
    "HMAC-SHA256(secret, challenge) in lowercase hex.\n\n"
    "If the challenge passes, the callback waits for an administrator's approval. If it fails, "
    "the server saves the callback and returns 422 `challenge-failed`. Retry the challenge, or "
    "register again. A new URL replaces the callbacks that never passed.\n\n"
    "Registering the same URL again updates its callback and keeps the ID. Only a new `mode` or "
    "other `projects` need approval again. A new `secret` starts a rotation. An omitted field "
    "keeps its value. If the challenge fails, a callback that has passed before keeps its settings, "
    "and an approved one pauses until it passes a challenge. A registration never ends a "
    "suspension or a rejection.\n\n"
    "Unapproved callbacks may fail 8 challenges an hour each, and 10 per host. Further ones "
    "return 429.",
    examples={
        "basic": _CREATE_EXAMPLE,
        "all fields": {
            **_CREATE_EXAMPLE,
            "mode": "deliver",
            "projects": ["main"],
            "max_in_flight": 5,
            "timeout_seconds": 300,
            "headers": {"Authorization": "Bearer gateway-token"},
        },
    },
    response_examples={"registered": CALLBACK_EXAMPLE},
    status=201,
    problems=CHALLENGE_PROBLEMS,
    idempotent=True,
)
def create_callback(call: ApiRequest, body: CreateCallbackRequest) -> Callback:
    """Register a callback and send its verification challenge."""
    challenger = app_state().challenger
    projects = _authorize_projects(call, body.projects)
    config = manage.CallbackConfig(
        _check_url_and_audit(call, body.url),
        CallbackMode(body.mode or CallbackMode.DELIVER),
        projects,
        body.max_in_flight,
        body.timeout_seconds,
        body.headers,
        keeps_mode=body.mode is None,
        keeps_projects="projects" not in body.model_fields_set,
    )
    header_value = idempotency_key(call.http_request)
    key = None if header_value is None else RegistrationKey(header_value, hash_request(call))
    with count_as_waiting(call):
        callback, call.replayed = challenger.register(
            call.principal, config, secret=body.secret, audit=call.audit, key=key
        )
    return Callback.of(callback)


@router.get(
    "/callbacks",
    summary="List callbacks",
    description="Returns the agent's callbacks, except deleted ones.",
    response_examples={"basic": {"callbacks": [CALLBACK_EXAMPLE], "next_page_token": None}},
)
def list_callbacks(session: Session, call: ApiRequest, query: ListQuery) -> CallbackList:
    """Return a page of the caller's callbacks."""
    page = callbacks.list_agent_callbacks(session, call.principal, **query.paging)
    return CallbackList.of(page)


@router.get(
    "/callbacks/<callback_id>",
    summary="Get a callback",
    description="Returns a callback's settings and delivery status.",
    response_examples={"basic": CALLBACK_EXAMPLE},
)
def get_callback(session: Session, call: ApiRequest, callback_id: str) -> Callback:
    """Return one of the caller's callbacks."""
    agent = call.principal
    callback = callbacks.get_callback(session, agent.tenant_id, callback_id, agent_id=agent.id)
    return Callback.of(callback)


@attempts_endpoint(router, ACCESS, "List delivery attempts")
def list_callback_attempts(
    session: Session, call: ApiRequest, callback_id: str, query: ListQuery
) -> CallbackAttemptList:
    """Return a page of a callback's delivery attempts."""
    agent = call.principal
    page = list_own_attempts(session, agent, callback_id, **query.paging)
    return CallbackAttemptList.of(page)


def _authorize_projects(call: ApiRequest, slugs: list[str] | None) -> tuple[str, ...] | None:
    """Return the slugs without duplicates. Raise InsufficientScope if the token does not cover one."""
    for slug in slugs or ():
        call.principal.require(ScopeAction.CALLBACK, slug)
    return None if slugs is None else tuple(dict.fromkeys(slugs))


def _check_url_and_audit(call: ApiRequest, url: str) -> Target:
    """Check a callback URL and return it in canonical form.

    A rejected URL is recorded in the audit log with the rule that it broke.

    Raises:
        CallbackRefused: The URL is not allowed.
    """
    state = app_state()
    try:
        return manage.check_callback_url(url, state.challenger.policy)
    except CallbackRefused as error:
        caller_id = call.principal.public_id
        reason, route = manage.describe_url_error(error), describe_route(call.http_request)
        action = Action.CALLBACK_REGISTER
        state.denials.record(DeniedRequest(call.audit, caller_id, route, reason, action))
        raise


class UpdateCallbackRequest(RequestModel):
    """Changes to a callback. Omitted fields are unchanged."""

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
    timeout_seconds: TimeoutSeconds | None = Field(
        default=None, description="How long the endpoint may work on one delivery."
    )
    headers: dict[str, str] | None = Field(
        default=None,
        description="Replaces all gateway headers, so `{}` removes them. A new `url` without this "
        "field also removes them.",
    )


class RotateCallbackSecretRequest(RequestModel):
    """The callback's new secret."""

    secret: str = Field(description=f"The new secret. Create one with `{CREATE_SECRET}`.")


class RotateCallbackSecretResponse(ResponseModel):
    """The time at which the new secret took effect."""

    callback_id: str
    changed_at: UtcTimestamp


class DeleteCallbackResponse(ResponseModel):
    """The deleted callback."""

    callback_id: str
    status: Literal["removed"]


@router.post(
    "/callbacks/<callback_id>/challenge",
    summary="Retry a callback's challenge",
    description="Sends a new challenge, which the receiver must sign with a valid secret. If "
    "it passes, a callback in the `challenge_failed` status moves to `pending_approval`. An "
    "active or suspended callback keeps its status. If it fails, it gets no deliveries until it "
    "passes a challenge.",
    response_examples={"challenged": CALLBACK_EXAMPLE},
    problems=CHALLENGE_PROBLEMS,
)
def challenge_callback(call: ApiRequest, callback_id: str) -> Callback:
    """Send a new verification challenge to a callback."""
    raw_id = parse_id(Prefix.CALLBACK, callback_id)
    return Callback.of(app_state().challenger.rechallenge(call.principal, raw_id, audit=call.audit))


@router.patch(
    "/callbacks/<callback_id>",
    summary="Update a callback",
    description="Updates a callback. Changing `url`, `mode` or `projects` sends a new challenge "
    "and stops deliveries until an administrator approves the callback again. If the challenge "
    "fails, the changes are saved and the status becomes `challenge_failed`. Changing only "
    "`max_in_flight`, `timeout_seconds` or `headers` needs no approval.",
    examples={
        "new URL": {"url": "https://hooks.example.com/v2"},
        "lower concurrency": {"max_in_flight": 2},
    },
    response_examples={"updated": CALLBACK_EXAMPLE},
    problems=CHALLENGE_PROBLEMS,
)
def update_callback(call: ApiRequest, callback_id: str, body: UpdateCallbackRequest) -> Callback:
    """Update a callback. A new URL, mode or project list needs a new challenge and approval."""
    if not body.model_fields_set:
        raise ValidationFailed.at(
            "",
            "The request has no fields to update. Provide url, mode, projects, max_in_flight, "
            "timeout_seconds or headers.",
        )
    for name in body.model_fields_set - {"projects"}:
        if getattr(body, name) is None:
            raise ValidationFailed.at(
                f"/{name}", "must not be null. Omit the field to keep its current value."
            )
    projects = _authorize_projects(call, body.projects)
    target = None if body.url is None else _check_url_and_audit(call, body.url)
    policy = app_state().challenger.policy

    def apply_changes(current: CallbackModel) -> manage.CallbackConfig:
        return manage.CallbackConfig(
            target or manage.check_callback_url(current.url, policy),
            current.mode if body.mode is None else CallbackMode(body.mode),
            projects if "projects" in body.model_fields_set else current.projects,
            body.max_in_flight,
            body.timeout_seconds,
            body.headers,
        )

    callback = app_state().challenger.change(
        call.principal, callback_id, apply_changes, audit=call.audit
    )
    return Callback.of(callback)


@router.post(
    "/callbacks/<callback_id>/secret",
    summary="Rotate a callback's secret",
    description="Replaces the secret. Up to five replaced secrets stay valid, each for 24 hours. "
    "Deliveries are signed with every valid secret, and each one passes a challenge. This endpoint "
    "does not accept an `Idempotency-Key`, because the request contains a secret.",
    examples={"basic": {"secret": "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSwXR5Cd5rDEPk="}},
    response_examples={
        "updated": {"callback_id": schemas.CALLBACK_ID, "changed_at": schemas.LATER}
    },
)
def rotate_callback_secret(
    session: Session, call: ApiRequest, callback_id: str, body: RotateCallbackSecretRequest
) -> RotateCallbackSecretResponse:
    """Rotate a callback's secret."""
    reject_idempotency_key(call)
    raw_id, secrets = parse_id(Prefix.CALLBACK, callback_id), app_state().challenger.secrets
    changed_at = manage.change_secret(
        session, call.principal, raw_id, secrets, secret=body.secret, audit=call.audit
    )
    return RotateCallbackSecretResponse(callback_id=callback_id, changed_at=changed_at)


@router.delete(
    "/callbacks/<callback_id>",
    summary="Delete a callback",
    description="Permanently deletes a callback and its secrets. Undelivered events stay in the "
    "inbox, where the agent can claim them.",
    response_examples={"removed": {"callback_id": schemas.CALLBACK_ID, "status": "removed"}},
)
def delete_callback(session: Session, call: ApiRequest, callback_id: str) -> DeleteCallbackResponse:
    """Remove a callback permanently."""
    manage.remove(session, call.principal, parse_id(Prefix.CALLBACK, callback_id), audit=call.audit)
    return DeleteCallbackResponse(callback_id=callback_id, status="removed")
