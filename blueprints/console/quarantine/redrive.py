"""Bulk redrive and discard: a dry run, then a job that covers exactly the counted events."""

from __future__ import annotations

from typing import Any

from flask import Response, request, url_for
from werkzeug.datastructures import MultiDict

from blueprints.api.body_limits import BodyLimit
from blueprints.api.call import Affects
from blueprints.console.drafts import (
    DRAFT_FIELD,
    TRIAGE_FORMS,
    load_triage_form,
    save_triage_form,
)
from blueprints.console.forms import FormError, create_once
from blueprints.console.guard import permission_required
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.quarantine.filter import (
    ALL_FIELD,
    COUNTED_AT_FIELD,
    QuarantineFilter,
    check_query,
    parse_selection,
)
from blueprints.console.quarantine.listing import CAUSE_COUNT_CAP
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.names import display_names
from restante.accounts.operators import Administrator
from restante.errors import ValidationFailed
from restante.permissions.roles import Permission
from restante.quarantine import jobs
from restante.quarantine.causes import list_groups, mark_variants
from restante.quarantine.jobs import SelectionChanged, TriageAction, TriageJob, TriageRequest
from restante.quarantine.listing import COUNT_CAP as EVENT_COUNT_CAP
from restante.quarantine.progress import list_job_progress
from restante.reporting.event_detail import inspect_event
from restante.reporting.inboxes import read_inbox
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session

blueprint = SectionBlueprint("redrive", __name__, section="quarantine")

MAX_REASON_LENGTH = 2_000
MAX_INBOXES_SHOWN = 6
"""The number of affected inboxes that a dry run names."""
SELECTION_CHANGED = (
    "The matching events changed after the dry run, so the job was not started. "
    "Review the new counts and submit again."
)
PACE_SECONDS = {"first": 0.05, "spread": 0.05, "slow": 1.0, "now": 0.0}
"""Seconds between events. `first` sends one event as a canary, and the rest once it completes."""


@blueprint.get("/quarantine/redrive")
@permission_required(Permission.EVENTS_REDRIVE)
def confirm(session: Session) -> Response:
    """Show a dry run of redriving the selected events."""
    return _render_dry_run(session, TriageAction.REDRIVE)


@blueprint.post("/quarantine/redrive")
@permission_required(
    Permission.EVENTS_REDRIVE, max_bytes=BodyLimit.PAYLOAD_FORM, changes=Affects.QUARANTINE
)
def create(session: Session) -> Response:
    """Start a job that redrives the counted events."""
    return _start_job(session, TriageAction.REDRIVE)


@blueprint.get("/quarantine/discard")
@permission_required(Permission.EVENTS_DISCARD)
def confirm_discard(session: Session) -> Response:
    """Show a dry run of discarding the selected events."""
    return _render_dry_run(session, TriageAction.DISCARD)


@blueprint.post("/quarantine/discard")
@permission_required(
    Permission.EVENTS_DISCARD, max_bytes=BodyLimit.PAYLOAD_FORM, changes=Affects.QUARANTINE
)
def discard(session: Session) -> Response:
    """Start a job that discards the counted events."""
    return _start_job(session, TriageAction.DISCARD)


def _render_dry_run(session: Session, action: TriageAction) -> Response:
    admin, draft = current_user.admin, load_triage_form(session)
    selection = load_selection(session, draft)
    try:
        dry_run = jobs.preview_job(session, admin, _build_request(action, selection, canary=True))
    except ValidationFailed:
        return render_no_matches(session, action, status=404)
    if not dry_run.matched:  # A cause without events is treated as unknown.
        status = 404 if "cause" in selection.fields else 200
        return render_no_matches(
            session, action, status=status, everything=ALL_FIELD in selection.fields
        )
    return render_page(
        "quarantine/redrive_or_discard.html",
        session,
        action=action,
        selection=selection,
        dry_run=dry_run,
        **describe_dry_run(session, admin, selection, dry_run),
        reason=draft.get("why", "")[:MAX_REASON_LENGTH],
        pace=pace if (pace := draft.get("way")) in PACE_SECONDS else "first",
        patch=draft.get("patch", ""),
        force="force" in draft,
        error=read_saved_error(draft),
    )


def render_no_matches(
    session: Session, action: str, *, status: int, everything: bool = False
) -> Response:
    """Show that no selected event is in quarantine. `everything` means that all were selected."""
    return render_page(
        "quarantine/no_matches.html", session, status=status, action=action, everything=everything
    )


def load_selection(session: Session, draft: MultiDict[str, str]) -> QuarantineFilter:
    """Return the selection from the URL or else from the draft, fixed to the time of its dry run.

    Raises:
        InvalidInput: Neither of them selects any events.

    """
    args = request.args
    check_query(args)
    admin = current_user.admin
    selection = parse_selection(
        session, admin, args if any(name != DRAFT_FIELD for name in args) else draft
    )
    return selection if selection.counted_at else selection.as_of(database_now(session))


def redirect_with_error(
    session: Session, action: str, error: str, field: str = "", **extra: str
) -> Response:
    """Save the input and the error as a draft, and redirect to the form for the same events."""
    selection = parse_selection(session, current_user.admin, request.form)
    draft = save_triage_form(session, fault=error, field=field, **extra)
    reset = {COUNTED_AT_FIELD: ""} if error == SELECTION_CHANGED else {}
    return redirect(
        url_for(TRIAGE_FORMS[action]) + selection.query(**reset, **{DRAFT_FIELD: draft})
    )


def read_saved_error(draft: MultiDict[str, str]) -> FormError:
    """Return the error that `redirect_with_error` saved. It has no message if there was none."""
    return FormError(draft.get("fault"), draft.get("field"), status=200)


def describe_dry_run(
    session: Session, admin: Administrator, selection: QuarantineFilter, dry_run: TriageJob
) -> dict[str, Any]:
    """Return the template variables for a dry run: causes, first event, inboxes and running jobs."""
    cap = EVENT_COUNT_CAP if "cause" in selection.fields else CAUSE_COUNT_CAP
    causes = [] if selection.events else list_groups(session, admin, selection.filter, cap=cap)
    if "cause" in selection.fields:
        causes = mark_variants(session, admin, selection.filter, causes)
    running = [
        progress
        for progress in list_job_progress(session, admin, selection.target)
        if progress.remaining_count
    ]
    first = None
    if dry_run.first_event_id is not None:
        first = inspect_event(session, admin, decode_id(Prefix.EVENT, dry_run.first_event_id))
    ids = [agent_id for agent_id, _ in dry_run.inboxes[:MAX_INBOXES_SHOWN]]
    if first is not None:
        ids.append(first.recipient_id)
    names = display_names(
        session, admin.tenant_id, [*ids, *(progress.job.actor_id for progress in running)]
    )
    return {
        "cause": causes[0] if causes and "cause" in selection.fields else None,
        "causes": causes,
        "first_event": first,
        "names": names,
        "running": running,
        "max_inboxes": MAX_INBOXES_SHOWN,
        "inboxes": {agent_id: read_inbox(session, admin, agent_id) for agent_id in set(ids)},
    }


def switch_action(session: Session, **extra: str) -> Response | None:
    """Redirect to the triage form that the field `to` names, keeping the input.

    Return None if the form was submitted to be executed.
    """
    action = request.form.get("to")
    if action not in TRIAGE_FORMS:
        return None
    selection = parse_selection(session, current_user.admin, request.form)
    draft = save_triage_form(session, **extra)
    return redirect(
        url_for(TRIAGE_FORMS[action])
        + selection.query(**{COUNTED_AT_FIELD: "", DRAFT_FIELD: draft})
    )


def _start_job(session: Session, action: TriageAction) -> Response:
    admin, form = current_user.admin, request.form
    if (response := switch_action(session)) is not None:
        return response
    reason = form.get("why", "").strip()
    if not reason or len(reason) > MAX_REASON_LENGTH:
        error = f"Enter a reason of up to {MAX_REASON_LENGTH:,} characters. Nothing was changed."
        return redirect_with_error(session, action, error, "why")
    force = action is TriageAction.REDRIVE and form.get("force") == "yes"
    expected = parse_count(form.get("matched" if force else "total", ""))
    if not force and expected == 0:
        error = (
            "All of these events might run twice or in the wrong order. Select the checkbox to "
            "include them. Nothing was changed."
        )
        return redirect_with_error(session, action, error, "force")
    if action is TriageAction.DISCARD and parse_count(form.get("typed", "")) != expected:
        error = "The number you typed does not match the number of events. Nothing was changed."
        return redirect_with_error(session, action, error, "typed")
    pace = form.get("way", "first") if action is TriageAction.REDRIVE else "now"
    if pace not in PACE_SECONDS:
        error = "Select a rate. Nothing was changed."
        return redirect_with_error(session, action, error, "way")
    order = _build_request(
        action,
        parse_selection(session, admin, form),
        reason=reason,
        force=force,
        stagger_seconds=PACE_SECONDS[pace],
        canary=pace == "first",
        expected=-1 if expected is None else expected,
    )
    try:
        job_id = create_once(session, lambda: jobs.start_job(session, admin, order))
    except SelectionChanged:
        return redirect_with_error(session, action, SELECTION_CHANGED)
    except ValidationFailed:
        return render_no_matches(session, action, status=404)
    return redirect(url_for("console.jobs.show", job_id=encode_id(Prefix.JOB, job_id)))


def _build_request(
    action: TriageAction, selection: QuarantineFilter, **options: Any
) -> TriageRequest:
    return TriageRequest(action=action, chosen=selection.target, **{"reason": "", **options})


def parse_count(text: str) -> int | None:
    """Parse a count that may have thousands separators. Return None if it is invalid."""
    plain = text.replace(",", "").replace("\N{NO-BREAK SPACE}", "").strip()
    return int(plain) if plain.isascii() and plain.isdigit() and len(plain) < 10 else None
