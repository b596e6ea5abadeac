"""Callbacks: health, approval, tests, retries, suspension and secret rotation.

A view that sends a request holds no transaction while it waits.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import datetime, timedelta

from flask import Blueprint, flash, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.callbacks import callback_status
from blueprints.console.callbacks.callback_health import callback_origin, masked_path
from blueprints.console.callbacks.commands import build_commands, build_demo_commands
from blueprints.console.common import current_user, forms, permission_required, render_form
from blueprints.console.common.filters import duration
from blueprints.console.common.lookups import load_names
from blueprints.console.common.new_secrets import redirect_with_secret, take_secret
from blueprints.console.common.responses import render_form_error
from blueprints.console.common.sensitive_actions import REASON, SensitiveAction
from blueprints.console.common.shown import require_unchanged
from restante import errors
from restante.audit.listing import list_entries
from restante.callbacks.access import list_callback_projects, load_active_agents
from restante.callbacks.callbacks import CallbackTransition, list_for_review, read_callback
from restante.callbacks.monitoring.attempts import list_attempts
from restante.callbacks.monitoring.health import Health, load_health
from restante.callbacks.monitoring.manual import PreparedTest, prepare_test, retry_now, send_test
from restante.callbacks.registration.approval import (
    MAX_REASON_LENGTH,
    ApprovalTerms,
    apply_decision,
    find_overlapping_callback,
)
from restante.callbacks.secrets import list_old_secret_expiries, rotate_secret
from restante.ids import Prefix, encode_id
from restante.lifecycle import Status as EventStatus
from restante.models.callbacks import Callback, CallbackMode, CallbackStatus
from restante.permissions.roles import Permission
from restante.reporting.events.event_labels import load_labels
from restante.reporting.inboxes.overviews import INBOX_COUNT_CAP, read_inbox
from restante.storage.clock import database_now
from restante_server.extensions import app_state, htmx, run_transaction

blueprint = Blueprint("callbacks", __name__)

CALLBACKS_PER_PAGE = 25
ATTEMPTS_PER_PAGE = 15
MAX_AUDIT_ENTRIES = 12
FAILING = "failing"
FILTERS = (
    FAILING,
    *(status.value for status in CallbackStatus if status is not CallbackStatus.REMOVED),
)
PENDING = CallbackStatus.PENDING_APPROVAL
_MAX_ECHOED_LENGTH = 2_000
"""The number of characters of the reason that are shown again after an error."""


@blueprint.get("/callbacks")
@permission_required(Permission.CALLBACKS_READ)
def index(session: Session) -> ResponseReturnValue:
    """List the callbacks that await approval and then the others, or only those in one state."""
    admin, args = current_user.admin, request.args
    selected = forms.read_state_filter(FILTERS)
    pending = None
    if selected is None and "page" not in args:
        pending = list_for_review(session, admin, limit=CALLBACKS_PER_PAGE, status=PENDING)
    page = list_for_review(
        session,
        admin,
        limit=CALLBACKS_PER_PAGE,
        token=args.get("page"),
        status=None if selected in (None, FAILING) else CallbackStatus(str(selected)),
        failing=selected == FAILING,
        include_pending=selected is not None,
    )
    return render_template(
        "console/callbacks/callbacks.html",
        pending=[] if pending is None else load_health(session, admin, pending.items),
        more_pending=pending is not None and pending.next_token is not None,
        listed=load_health(session, admin, page.items),
        page_token=page.next_token,
        selected_status=selected,
        statuses=FILTERS,
        commands=build_demo_commands() or build_commands(),
    )


@blueprint.get("/callbacks/<callback_id>")
@permission_required(Permission.CALLBACKS_READ)
def show(session: Session, callback_id: str) -> Response:
    """Show a callback's health, lifecycle, last challenge, delivery attempts and history."""
    return _render_callback(session, callback_id, secret=take_secret(session))


def _render_callback(
    session: Session,
    callback_id: str,
    error: forms.FormError | None = None,
    *,
    secret: str | None = None,
) -> Response:
    """Render a callback's page, with an error or a newly created secret if given."""
    admin, now = current_user.admin, database_now(session)
    callback = read_callback(session, admin, callback_id)
    agent_id = encode_id(Prefix.AGENT, callback.agent_id)
    inbox = read_inbox(session, admin, agent_id)
    attempts, token = list_attempts(
        session,
        admin,
        callback_id,
        limit=ATTEMPTS_PER_PAGE,
        token=request.args.get("page"),
        with_tests=True,
    )
    history = list_entries(session, admin.tenant_id, limit=MAX_AUDIT_ENTRIES, target=callback_id)
    (health,) = load_health(session, admin, [callback])
    can_activate = callback.status in (PENDING, CallbackStatus.SUSPENDED)
    return render_form(
        "console/callbacks/callback.html",
        error=error,
        poll_url=url_for(".show", callback_id=callback_id, page=request.args.get("page")),
        callback=callback,
        health=health,
        agent_id=agent_id,
        inbox=inbox,
        pending=inbox.counts[EventStatus.PENDING],
        count_cap=INBOX_COUNT_CAP,
        lifecycle=callback_status.build_lifecycle(health, now),
        checks=list(callback_status.iter_challenge_checks(health, now)),
        delivers_events=callback.mode is CallbackMode.DELIVER,
        timed_out_at=_find_recent_timeout(health, now),
        projects=health.projects,
        attempts=attempts,
        labels=load_labels(session, admin, [each.event_id for each in attempts if each.event_id]),
        page_token=token,
        history=history.items,
        more_history=history.next_token is not None,
        names=load_names(session, [entry.actor_id for entry in history.items]),
        overlapping=find_overlapping_callback(session, callback) if can_activate else None,
        next_pending_id=_next_pending_id(session, callback),
        max_reason_length=MAX_REASON_LENGTH,
        secret=secret,
        old_secret_expiries=list_old_secret_expiries(session, callback.id, now),
        terms=_describe_terms(session, callback),
        reason=forms.read_typed_reason()[:_MAX_ECHOED_LENGTH] if error else "",
    )


def _find_recent_timeout(health: Health, now: datetime) -> datetime | None:
    """Return when one of several parallel requests last timed out, today and since the last change."""
    callback = health.callback
    if callback.mode is not CallbackMode.DELIVER or callback.max_in_flight == 1:
        return None
    since = max(callback.changed_at, now - timedelta(days=1))
    times = [callback.timed_out_at, *(attempt.at for attempt in health.recent if attempt.timed_out)]
    return max((at for at in times if at and at > since), default=None)


def _next_pending_id(session: Session, callback: Callback) -> str | None:
    """Return the id of the next callback that awaits approval, if this one awaits it too."""
    if callback.status is not PENDING:
        return None
    page = list_for_review(session, current_user.admin, limit=CALLBACKS_PER_PAGE, status=PENDING)
    ids = [other.public_id for other in page.items]
    if callback.public_id not in ids:
        return ids[0] if ids else None
    position = ids.index(callback.public_id)
    others = [*ids[position + 1 :], *ids[:position]]
    return others[0] if others else None


def _name_callback(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    callback = read_callback(session, current_user.admin, ids["callback_id"])
    return {"Agent": callback.agent.name, "URL": callback_origin(callback) + masked_path(callback)}


def _show_terms(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    return _describe_terms(session, read_callback(session, current_user.admin, ids["callback_id"]))


def _describe_terms(session: Session, callback: Callback) -> dict[str, str]:
    """Return what an approval covers. Without a list of projects, the agent's scopes decide them."""
    if callback.projects is None:
        agent = load_active_agents(session, [callback.agent_id]).get(callback.agent_id)
        granted = sorted(project.slug for project in list_callback_projects(agent, callback))
        projects = f"All granted projects: {', '.join(granted) or 'none yet'}"
    else:
        projects = ", ".join(sorted(callback.projects))
    delivers_events = callback.mode is CallbackMode.DELIVER
    return {
        "Agent": callback.agent.name,
        "URL": callback.url,
        "Receives": "Events with their payloads" if delivers_events else "Notifications only",
        "Projects": projects,
    }


@blueprint.post("/callbacks/<callback_id>/approve")
@permission_required(
    Permission.CALLBACKS_WRITE,
    own_transactions=True,
    sudo=SensitiveAction("Approve callback", [REASON]),
    shows=_show_terms,
)
def approve(callback_id: str) -> Response:
    """Check the callback's URL again, and approve it."""
    return _activate(callback_id, CallbackTransition.APPROVE)


@blueprint.post("/callbacks/<callback_id>/resume")
@permission_required(
    Permission.CALLBACKS_WRITE,
    own_transactions=True,
    sudo=SensitiveAction("Resume callback", [REASON]),
    shows=_show_terms,
)
def resume(callback_id: str) -> Response:
    """Resume a suspended callback. It also gets a new challenge."""
    return _activate(callback_id, CallbackTransition.RESUME)


@blueprint.post("/callbacks/<callback_id>/challenge")
@permission_required(
    Permission.CALLBACKS_WRITE,
    own_transactions=True,
    sudo=SensitiveAction("Retry challenge", targets=_name_callback),
)
def challenge(callback_id: str) -> Response:
    """Ask the receiver to prove again that it has the secret."""
    return _run_outbound(
        callback_id,
        lambda: app_state().challenger.rechallenge_as_admin(current_user.admin, callback_id),
    )


@blueprint.post("/callbacks/<callback_id>/test")
@permission_required(Permission.CALLBACKS_DEBUG, own_transactions=True)
def send_test_delivery(callback_id: str) -> Response:
    """Send a signed test request to an approved callback, and show the result."""
    admin, state = current_user.admin, app_state()

    def prepare(session: Session) -> PreparedTest:
        return prepare_test(
            session, admin, callback_id, state.webhook_keys, state.challenger.secrets
        )

    try:
        with state.challenger.acquire_slot(admin.tenant_id):
            test = run_transaction(prepare)
            send_test(state.database, state.challenger.egress, test)
    except (errors.CallbackConflict, errors.RateLimited) as error:
        return _report_failure(callback_id, error)
    return redirect(
        url_for("console.callback_attempts.show", attempt_id=test.message.message_id), 303
    )


@blueprint.post("/callbacks/<callback_id>/retry")
@permission_required(Permission.CALLBACKS_DEBUG, own_transactions=True)
def retry(callback_id: str) -> Response:
    """End the callback's backoff. The view has its own transaction, so that an error undoes it."""
    try:
        was_waiting = run_transaction(lambda s: retry_now(s, current_user.admin, callback_id))
    except (errors.CallbackConflict, errors.RateLimited) as error:
        return _report_failure(callback_id, error)
    if was_waiting:
        flash("The retry has started. Its result appears on this page in a few seconds.")
    else:
        flash("No delivery is waiting for a retry. Pending events are sent as they arrive.", "info")
    return redirect(url_for(".show", callback_id=callback_id), 303)


@blueprint.post("/callbacks/<callback_id>/reject")
@permission_required(Permission.CALLBACKS_SUSPEND, draft_label="Reject callback")
def reject(session: Session, callback_id: str) -> Response:
    """Reject the callback, so that nothing is sent to it."""
    return _decide(session, callback_id, CallbackTransition.REJECT)


@blueprint.post("/callbacks/<callback_id>/suspend")
@permission_required(Permission.CALLBACKS_SUSPEND, draft_label="Suspend callback")
def suspend(session: Session, callback_id: str) -> Response:
    """Suspend the callback. No delivery starts until it is resumed."""
    return _decide(session, callback_id, CallbackTransition.SUSPEND)


@blueprint.post("/callbacks/<callback_id>/secret")
@permission_required(
    Permission.CALLBACKS_WRITE,
    sudo=SensitiveAction("Rotate callback secret", targets=_name_callback),
)
def create_secret(session: Session, callback_id: str) -> Response:
    """Rotate the secret, and show the new one once."""
    url = url_for(".show", callback_id=callback_id, new="secret")
    admin, secrets = current_user.admin, app_state().challenger.secrets
    return redirect_with_secret(session, url, rotate_secret(session, admin, callback_id, secrets))


def _decide(session: Session, callback_id: str, step: CallbackTransition) -> Response:
    admin, reason = current_user.admin, forms.read_reason()
    try:
        apply_decision(session, admin, callback_id, step, reason=reason)
    except (errors.ValidationFailed, errors.CallbackConflict) as error:
        return _render_failure(session, callback_id, error)
    if htmx:
        return _render_callback(session, callback_id)
    return redirect(url_for(".show", callback_id=callback_id), 303)


def _activate(callback_id: str, step: CallbackTransition) -> Response:
    admin, reason = current_user.admin, forms.read_reason()

    def read_terms(session: Session) -> ApprovalTerms:
        # The agent may have changed the callback since the guard's transaction.
        callback = read_callback(session, admin, callback_id)
        require_unchanged(_describe_terms(session, callback))
        return ApprovalTerms.of(callback)

    terms, activate = run_transaction(read_terms), app_state().challenger.activate
    return _run_outbound(
        callback_id,
        lambda: activate(admin, callback_id, step, reason=reason, expected=terms),
    )


def _run_outbound(callback_id: str, operation: Callable[[], Callback]) -> Response:
    try:
        operation()
    except (
        errors.ValidationFailed,
        errors.CallbackConflict,
        errors.CallbackRefused,
        errors.ChallengeFailed,
        errors.RateLimited,
    ) as error:
        return _report_failure(callback_id, error)
    if htmx:
        return run_transaction(lambda session: _render_callback(session, callback_id))
    return redirect(url_for(".show", callback_id=callback_id), 303)


def _report_failure(callback_id: str, error: errors.RestanteError) -> Response:
    return run_transaction(lambda s: _render_failure(s, callback_id, error))


def _render_failure(session: Session, callback_id: str, error: errors.RestanteError) -> Response:
    status = 422 if isinstance(error, errors.ValidationFailed) else 409
    if htmx:
        return render_form_error(_describe_failure(error), status)
    return _render_callback(
        session, callback_id, forms.FormError(_describe_failure(error), status=status)
    )


def _describe_failure(error: errors.RestanteError) -> str:
    match error:
        case errors.ValidationFailed():
            if message := forms.check_reason(MAX_REASON_LENGTH):
                return f"{message} Nothing was changed."
            return (
                f"Reason: {forms.field_errors(error)['reason'].rstrip('.')}. Nothing was changed."
            )
        case errors.ChallengeFailed() if "callback_id" not in error.members:
            return (
                "The callback's host no longer resolves to an address that this server may call. "
                "Check its DNS records, and try again. Nothing was changed."
            )
        case errors.ChallengeFailed():
            return "The challenge failed. The cause is under Challenge result."
        case errors.CallbackRefused():
            return (
                "This server no longer allows requests to the callback's URL. Nothing was changed."
            )
        case errors.RateLimited():
            wait = duration(timedelta(seconds=error.retry_after_seconds))
            return f"{error.detail.partition(' Retry ')[0]} Nothing was sent. Try again in {wait}."
    return f"{error.detail} Nothing was changed."
