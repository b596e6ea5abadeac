"""Callbacks: what waits for approval first, and one of them with all that is known and may be done."""

from __future__ import annotations

from collections.abc import Callable
from urllib.parse import urlsplit

from flask import Blueprint, Response, request

from blueprints.console.access.callback_status import (
    CHALLENGE_FAILURES,
    build_lifecycle,
    list_challenge_checks,
)
from blueprints.console.forms import (
    InvalidInput,
    field_errors,
    join_errors,
    new_form_key,
    previous_result,
    save_result,
)
from blueprints.console.guard import permission_required
from blueprints.console.layout import administrator, render_page
from blueprints.console.quarantine.filter import INVALID_CHOICE
from blueprints.console.responses import redirect
from extensions import house
from restante.audit.listing import list_entries
from restante.errors import (
    CallbackConflict,
    CallbackRefused,
    ChallengeFailed,
    RateLimited,
    RestanteError,
    ValidationFailed,
)
from restante.identity.called import called
from restante.identity.roles import Right, may
from restante.identity.sessions import SignedIn
from restante.inbox.inbox_list import MOST, read_inbox
from restante.inbox.lifecycle import Status as EventStatus
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.transaction import Session
from restante.webhooks.approval import REASON_CHARACTERS, decide
from restante.webhooks.attempts_list import list_attempts
from restante.webhooks.callbacks import Callback, Mode, read_one
from restante.webhooks.reviewing import list_for_review
from restante.webhooks.secret_rotation import rotate_secret
from restante.webhooks.standing import standings
from restante.webhooks.states import Status, Step

blueprint = Blueprint("callbacks", __name__)

CALLBACKS_PER_PAGE = 25
ATTEMPTS_PER_PAGE = 15
MAX_AUDIT_ENTRIES = 12
STATUSES = tuple(status for status in Status if status is not Status.REMOVED)
PENDING = Status.PENDING_APPROVAL
ALREADY_ROTATED = (
    "This form was sent a moment ago already, and the secret was shown there, once. "
    "No other was made. Where it was not seen, make another one."
)
_MAX_ECHOED_LENGTH = 2_000
"""Characters of what was typed that are shown again."""


def callback_host(found: Callback) -> str:
    """The host that a callback calls, as it stands in its URL."""
    return urlsplit(found.url).hostname or found.url


@blueprint.get("/callbacks")
@permission_required(Right.CALLBACKS_READ)
def index(session: Session, who: SignedIn) -> Response:
    """Those that wait for approval, then a page of the others; or those of one state."""
    admin, asked = administrator(who), request.args
    wanted = next((one for one in STATUSES if one == asked.get("state", "")), None)
    if asked.get("state") and wanted is None:
        raise InvalidInput(join_errors({"state": INVALID_CHOICE}), there="/callbacks")
    first = "page" not in asked
    waiting = None
    if wanted is None and first:
        waiting = list_for_review(session, admin, limit=CALLBACKS_PER_PAGE, status=PENDING)
    page = list_for_review(
        session,
        admin,
        limit=CALLBACKS_PER_PAGE,
        token=asked.get("page"),
        status=wanted,
        waiting=wanted is not None,
    )
    return render_page(
        "access/callbacks.html",
        session,
        who,
        here="callbacks",
        waits=[] if waiting is None else waiting.callbacks,
        more_wait=waiting is not None and waiting.next_page_token is not None,
        found=page.callbacks,
        page_token=page.next_page_token,
        first=first,
        wanted=wanted,
        statuses=STATUSES,
        host_of=callback_host,
        may_decide=may(who.operator.role, Right.CALLBACKS_WRITE),
        reasons=CHALLENGE_FAILURES,
    )


@blueprint.get("/callbacks/<callback_id>")
@permission_required(Right.CALLBACKS_READ)
def show(session: Session, who: SignedIn, callback_id: str) -> Response:
    """One: its way, what its challenge saw, what to decide, what was tried."""
    return _render_callback(session, who, callback_id)


def _render_callback(
    session: Session,
    who: SignedIn,
    callback_id: str,
    *,
    status: int = 200,
    fault: str | None = None,
    secret: str | None = None,
    typed: str = "",
) -> Response:
    """Its page. `fault`: what was not done and why; `secret`: a new one, told this once."""
    admin, now = administrator(who), database_now(session)
    found = read_one(session, admin, callback_id)
    agent_id = encode_id(Prefix.AGENT, found.agent_id)
    line = read_inbox(session, admin, agent_id)
    attempts, token = list_attempts(
        session, admin, callback_id, limit=ATTEMPTS_PER_PAGE, token=request.args.get("page")
    )
    history = list_entries(session, admin.tenant_id, limit=MAX_AUDIT_ENTRIES, target=callback_id)
    standing = standings(session, [found.agent_id]).get(found.agent_id)
    reached = () if standing is None else standing.projects(found.mode, found.projects)
    return render_page(
        "access/callback.html",
        session,
        who,
        here="callbacks",
        status=status,
        one=found,
        host=callback_host(found),
        agent_id=agent_id,
        line=line,
        pending=line.counts[EventStatus.PENDING],
        most=MOST,
        strip=build_lifecycle(found, now),
        form_key=new_form_key(),
        lines=list_challenge_checks(found, now),
        deliver=found.mode is Mode.DELIVER,
        reached=[project.slug for project in reached],
        path=urlsplit(found.url).path or "/",
        attempts=attempts,
        page_token=token,
        first="page" not in request.args,
        history=history.entries,
        more_history=history.next_page_token is not None,
        names=called(session, admin.tenant_id, [entry.actor_id for entry in history.entries]),
        may_decide=may(who.operator.role, Right.CALLBACKS_WRITE),
        waiting_next=_next_pending_id(session, who, found),
        most_reason=REASON_CHARACTERS,
        fault=fault,
        secret=secret,
        typed=typed,
    )


def _next_pending_id(session: Session, who: SignedIn, found: Callback) -> str | None:
    """Another one that waits for approval, where this one does."""
    if found.status is not PENDING:
        return None
    page = list_for_review(session, administrator(who), limit=CALLBACKS_PER_PAGE, status=PENDING)
    ids = [one.public_id for one in page.callbacks]
    if found.public_id not in ids:
        return ids[0] if ids else None
    at = ids.index(found.public_id)
    around = [*ids[at + 1 :], *ids[:at]]
    return around[0] if around else None


@blueprint.post("/callbacks/<callback_id>/approve")
@permission_required(Right.CALLBACKS_WRITE, calls_out=True)
def approve(who: SignedIn, callback_id: str) -> Response:
    """It may be told and given things from now on; its URL is judged anew before."""
    return _activate(who, callback_id, Step.APPROVE)


@blueprint.post("/callbacks/<callback_id>/resume")
@permission_required(Right.CALLBACKS_WRITE, calls_out=True)
def resume(who: SignedIn, callback_id: str) -> Response:
    """It goes on, and is challenged at once if it has not just been."""
    return _activate(who, callback_id, Step.RESUME)


@blueprint.post("/callbacks/<callback_id>/challenge")
@permission_required(Right.CALLBACKS_WRITE, calls_out=True)
def challenge(who: SignedIn, callback_id: str) -> Response:
    """It is asked again to prove that it has the secret."""
    return _run_outbound(
        who,
        callback_id,
        lambda: house().challenger.again_for(administrator(who), callback_id),
    )


@blueprint.post("/callbacks/<callback_id>/reject")
@permission_required(Right.CALLBACKS_WRITE)
def reject(session: Session, who: SignedIn, callback_id: str) -> Response:
    """Nothing goes out to it."""
    return _decide(session, who, callback_id, Step.REJECT)


@blueprint.post("/callbacks/<callback_id>/suspend")
@permission_required(Right.CALLBACKS_WRITE)
def suspend(session: Session, who: SignedIn, callback_id: str) -> Response:
    """No delivery begins until it is resumed."""
    return _decide(session, who, callback_id, Step.SUSPEND)


@blueprint.post("/callbacks/<callback_id>/secret")
@permission_required(Right.CALLBACKS_WRITE)
def create_secret(session: Session, who: SignedIn, callback_id: str) -> Response:
    """Another secret, on the page that answers and nowhere else."""
    if previous_result(session, who) is not None:
        return _render_callback(session, who, callback_id, status=409, fault=ALREADY_ROTATED)
    told, _ = rotate_secret(session, administrator(who), callback_id, house().challenger.secrets)
    save_result(session, who, callback_id.encode())
    return _render_callback(session, who, callback_id, secret=told)


def _decide(session: Session, who: SignedIn, callback_id: str, step: Step) -> Response:
    admin, reason = administrator(who), _reason()
    try:
        decide(session, admin, callback_id, step, reason=reason)
    except (ValidationFailed, CallbackConflict) as error:
        return _render_failure(session, who, callback_id, error)
    return redirect(f"/callbacks/{callback_id}")


def _activate(who: SignedIn, callback_id: str, step: Step) -> Response:
    admin, reason = administrator(who), _reason()
    return _run_outbound(
        who,
        callback_id,
        lambda: house().challenger.activate(admin, callback_id, step, reason=reason),
    )


def _run_outbound(who: SignedIn, callback_id: str, verb: Callable[[], Callback]) -> Response:
    try:
        verb()
    except (
        ValidationFailed,
        CallbackConflict,
        CallbackRefused,
        ChallengeFailed,
        RateLimited,
    ) as error:
        why = error
        return house().database.run(lambda s: _render_failure(s, who, callback_id, why))
    return redirect(f"/callbacks/{callback_id}")


def _render_failure(
    session: Session, who: SignedIn, callback_id: str, why: RestanteError
) -> Response:
    status = 422 if isinstance(why, ValidationFailed) else 409
    return _render_callback(
        session,
        who,
        callback_id,
        status=status,
        fault=_describe_failure(why),
        typed=_reason()[:_MAX_ECHOED_LENGTH],
    )


def _describe_failure(why: RestanteError) -> str:
    match why:
        case ValidationFailed():
            said = field_errors(why)["reason"]
            return f"Say why: it {said}. It is kept in the audit, and its agent reads it. Nothing was done."
        case ChallengeFailed():
            reason = str(why.members.get("reason", ""))
            return f"It did not pass: {CHALLENGE_FAILURES.get(reason, reason)}"
        case CallbackRefused():
            return "Its URL is no longer one that this server calls. Nothing was done."
        case RateLimited():
            seconds = why.retry_after_seconds
            minutes = max(1, round(seconds / 60))
            return f"{why.detail} The next may go in {minutes} min. Nothing was sent."
    return f"{why.detail} Nothing was done."


def _reason() -> str:
    return request.form.get("why", "").strip()
