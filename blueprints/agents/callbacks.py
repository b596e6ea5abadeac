"""An agent's callbacks (contract 5.10): registered, challenged, changed, removed."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import BeforeValidator, Field

from blueprints.agents.blueprint import agents
from blueprints.api import schemas
from blueprints.api.auth import own, target_of
from blueprints.api.call import NO_STORE, Affects, Call, Reply, origin_of
from blueprints.api.callback_schemas import (
    CALLBACK,
    TAG,
    OneCallback,
    attempts_endpoint,
    shown,
    shown_page,
)
from blueprints.api.endpoint import REPLAYED, Endpoint, refuse_key
from blueprints.api.fields import Answer, Body, ListQuery, Slug, integral
from blueprints.api.parsing import idempotency_key
from blueprints.api.schemas import WireInstant
from restante.audit.entries import Action
from restante.auth.denials import RefusedCall
from restante.egress.url import Target
from restante.errors import (
    CallbackConflict,
    CallbackRefused,
    ChallengeFailed,
    PageTokenInvalid,
    ValidationFailed,
)
from restante.inbox.envelope import instant
from restante.inbox.publishing.idempotency import request_hash
from restante.permissions.scopes import Verb
from restante.storage.transaction import Session
from restante.webhooks import registration
from restante.webhooks.attempts import list_own_attempts
from restante.webhooks.callbacks import Callback, Mode, find_callback, list_own, raw_id
from restante.webhooks.challenger import Key
from restante.webhooks.registration import IN_FLIGHT, MOST_IN_FLIGHT, Wanted, judged, why_refused
from restante_server.extensions import house

# MERGED blueprints/agents/callbacks

ACCESS = own(Verb.CALLBACK)
MOST_PROJECTS = 50
Projects = Annotated[list[Slug], Field(min_length=1, max_length=MOST_PROJECTS)]
InFlight = Annotated[int, Field(ge=1, le=MOST_IN_FLIGHT), BeforeValidator(integral)]
CHALLENGING = (CallbackRefused, ChallengeFailed, CallbackConflict)


class CallbackUrl(Body):
    """A URL to be judged."""

    url: str


class CallbackBody(Body):
    """Where to, and what for. `secret`: at least 32 bytes; one that begins with whsec_ as base64."""

    url: str
    secret: str
    mode: Literal["notify", "deliver"]
    projects: Projects | None = None
    max_in_flight: InFlight | None = None


class AllowedUrl(Answer):
    """Its text does not refuse it."""

    allowed: Literal[True]


class OwnCallbacks(Answer):
    """A page of callbacks, oldest first."""

    callbacks: list[OneCallback]
    next_page_token: str | None


@Endpoint(
    method="POST",
    access=ACCESS,
    tag=TAG,
    summary="Check a URL",
    description="Whether a URL would be taken, judged by its text alone: nothing is looked up and nobody is "
    "called.",
    body=CallbackUrl,
    examples={"plain": {"url": "https://hooks.example.com/restante"}},
    answer=AllowedUrl,
    answer_examples={"allowed": {"allowed": True}},
    problems=(CallbackRefused,),
).route(agents, "/callbacks/check", changes=Affects.CALLBACKS)
def check_callback(session: Session, call: Call) -> Reply:
    """By its text."""
    judged(call.body.url, house().challenger.policy)
    return Reply({"allowed": True})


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
    body=CallbackBody,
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
    answer=OneCallback,
    answer_examples={"registered": CALLBACK},
    status=201,
    problems=CHALLENGING,
    creates=True,
).route_calling_out(agents, "/callbacks", changes=Affects.CALLBACKS)
def register_callback(call: Call) -> Reply:
    """A new one."""
    body: CallbackBody = call.body
    challenger = house().challenger
    projects = named_projects(call, body.projects)
    wanted = Wanted(
        judged_or_noted(call, body.url),
        Mode(body.mode),
        projects,
        body.max_in_flight or IN_FLIGHT,
    )
    given = idempotency_key(call.request)
    key = None
    if given is not None:
        key = Key(given, request_hash(call.request.method, call.request.path, call.text))
    made, replayed = challenger.register(
        call.principal,
        wanted,
        secret=body.secret,
        by=origin_of(call.request, call.principal),
        key=key,
    )
    return Reply(shown(made), 201, REPLAYED if replayed else NO_STORE)


@Endpoint(
    method="GET",
    access=ACCESS,
    tag=TAG,
    summary="List callbacks",
    description="The agent's callbacks that are not removed, without their secrets.",
    query=ListQuery,
    answer=OwnCallbacks,
    answer_examples={"one": {"callbacks": [CALLBACK], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(agents, "/callbacks")
def list_callbacks(session: Session, call: Call) -> Reply:
    """A page of them."""
    asked: ListQuery = call.query
    page = list_own(session, call.principal, limit=asked.limit, token=asked.page_token)
    return Reply(
        {"callbacks": list(map(shown, page.callbacks)), "next_page_token": page.next_page_token}
    )


@Endpoint(
    method="GET",
    access=ACCESS,
    tag=TAG,
    summary="Read a callback",
    description="How it stands, without its secrets.",
    answer=OneCallback,
    answer_examples={"one": CALLBACK},
).route(agents, "/callbacks/<callback_id>")
def read_callback(session: Session, call: Call) -> Reply:
    """One."""
    agent = call.principal
    found = find_callback(session, agent.tenant_id, call.path["callback_id"], agent_id=agent.id)
    return Reply(shown(found))


@attempts_endpoint(ACCESS, TAG).route(agents, "/callbacks/<callback_id>/attempts")
def list_callback_attempts(session: Session, call: Call) -> Reply:
    """A page of them."""
    asked: ListQuery = call.query
    agent, callback_id = call.principal, call.path["callback_id"]
    page = list_own_attempts(session, agent, callback_id, limit=asked.limit, token=asked.page_token)
    return Reply(shown_page(page))


def named_projects(call: Call, slugs: list[str] | None) -> tuple[str, ...] | None:
    """Those named, each once; InsufficientScope for one that the token does not cover."""
    for slug in slugs or ():
        call.principal.require(Verb.CALLBACK, slug)
    return unique(slugs)


def unique(slugs: list[str] | None) -> tuple[str, ...] | None:
    return None if slugs is None else tuple(dict.fromkeys(slugs))


def judged_or_noted(call: Call, url: str) -> Target:
    """The URL in its one spelling; one that is refused is in the audit, with the rule.

    As other refusals are: once a minute for each caller and rule, so that nobody can fill it.
    """
    here = house()
    try:
        return judged(url, here.challenger.policy)
    except CallbackRefused as refused:
        by, who = origin_of(call.request, call.principal), call.principal.public_id
        why, route = why_refused(refused), target_of(call.request)
        action = Action.CALLBACK_REGISTER
        here.refusals.note(RefusedCall(by, who, kind=why, target=route, why=why, action=action))
        raise


# MERGED blueprints/agents/callback_changes
# What an agent does about a callback that is there: challenged again, changed, removed.


class CallbackChange(Body):
    """Those named are set, the others stay. `projects` null: all that the agent is granted."""

    url: str | None = None
    mode: Literal["notify", "deliver"] | None = None
    projects: Projects | None = None
    max_in_flight: InFlight | None = None


class CallbackSecret(Body):
    """The secret after this."""

    secret: str


class ChangedSecret(Answer):
    """From when on the newest signs; the one before it signs besides for a day."""

    callback_id: str
    changed_at: WireInstant


class RemovedCallback(Answer):
    """Nothing goes out to it any more."""

    callback_id: str
    status: Literal["removed"]


@Endpoint(
    method="POST",
    access=ACCESS,
    tag=TAG,
    summary="Challenge a callback again",
    description="As at its registration, with the newest secret. Right: one that waited for it waits for "
    "approval now; one that is active or suspended stays that.",
    answer=OneCallback,
    answer_examples={"challenged": CALLBACK},
    problems=CHALLENGING,
).route_calling_out(agents, "/callbacks/<callback_id>/challenge", changes=Affects.CALLBACKS)
def challenge_callback(call: Call) -> Reply:
    """Again."""
    found = house().challenger.again(
        call.principal,
        raw_id(call.path["callback_id"]),
        by=origin_of(call.request, call.principal),
    )
    return Reply(shown(found))


@Endpoint(
    method="PATCH",
    access=ACCESS,
    tag=TAG,
    summary="Change a callback",
    description="Another `url`, `mode` or other `projects` start over: it is challenged at once, and waits "
    "for approval again; nothing goes out meanwhile. A failed challenge leaves it `challenge_failed`, "
    "changed. `max_in_flight` alone is just set.",
    body=CallbackChange,
    examples={
        "another address": {"url": "https://hooks.example.com/v2"},
        "less at once": {"max_in_flight": 2},
    },
    answer=OneCallback,
    answer_examples={"changed": CALLBACK},
    problems=CHALLENGING,
).route_calling_out(agents, "/callbacks/<callback_id>", changes=Affects.CALLBACKS)
def change_callback(call: Call) -> Reply:
    """Another one under the same id."""
    body: CallbackChange = call.body
    if not body.model_fields_set:
        raise ValidationFailed.at(
            "", "names nothing to change; give url, mode, projects or max_in_flight"
        )
    for name in body.model_fields_set - {"projects"}:
        if getattr(body, name) is None:
            raise ValidationFailed.at(f"/{name}", "must not be null; leave it out, and it stays")
    if "projects" in body.model_fields_set:
        named_projects(call, body.projects)
    target = None if body.url is None else judged_or_noted(call, body.url)
    policy = house().challenger.policy

    def changed(found: Callback) -> Wanted:
        return Wanted(
            target or judged(found.url, policy),
            found.mode if body.mode is None else Mode(body.mode),
            unique(body.projects) if "projects" in body.model_fields_set else found.projects,
            found.max_in_flight if body.max_in_flight is None else body.max_in_flight,
        )

    by = origin_of(call.request, call.principal)
    found = house().challenger.change(call.principal, call.path["callback_id"], changed, by=by)
    return Reply(shown(found))


@Endpoint(
    method="POST",
    access=ACCESS,
    tag=TAG,
    summary="Change a callback's secret",
    description="Deliveries are signed with both for a day, a challenge is answered with this one. No "
    "Idempotency-Key: the body is a secret.",
    body=CallbackSecret,
    examples={"plain": {"secret": "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSwXR5Cd5rDEPk="}},
    answer=ChangedSecret,
    answer_examples={"changed": {"callback_id": schemas.CALLBACK_ID, "changed_at": schemas.LATER}},
).route(agents, "/callbacks/<callback_id>/secret", changes=Affects.CALLBACKS)
def change_callback_secret(session: Session, call: Call) -> Reply:
    """Another one."""
    refuse_key(call)
    at = registration.change_secret(
        session,
        call.principal,
        raw_id(call.path["callback_id"]),
        house().challenger.secrets,
        secret=call.body.secret,
        by=origin_of(call.request, call.principal),
    )
    return Reply({"callback_id": call.path["callback_id"], "changed_at": instant(at)})


@Endpoint(
    method="DELETE",
    access=ACCESS,
    tag=TAG,
    summary="Remove a callback",
    description="For good: no delivery begins any more, its secrets are deleted, and what it had not "
    "delivered waits to be pulled.",
    answer=RemovedCallback,
    answer_examples={"removed": {"callback_id": schemas.CALLBACK_ID, "status": "removed"}},
).route(agents, "/callbacks/<callback_id>", changes=Affects.CALLBACKS)
def remove_callback(session: Session, call: Call) -> Reply:
    """For good."""
    raw, by = raw_id(call.path["callback_id"]), origin_of(call.request, call.principal)
    registration.remove(session, call.principal, raw, by=by)
    return Reply({"callback_id": call.path["callback_id"], "status": "removed"})
