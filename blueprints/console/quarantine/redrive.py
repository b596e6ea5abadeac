"""Redrive and discard of many: a dry run, how, why, then a job. Nothing goes that was not counted."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, Response, request
from werkzeug.datastructures import MultiDict

from blueprints.body_limits import BodyLimit
from blueprints.console.drafts import (
    DRAFT_FIELD,
    TRIAGE_ACTIONS,
    load_triage_form,
    save_triage_form,
)
from blueprints.console.forms import create_once, new_form_key
from blueprints.console.guard import permission_required
from blueprints.console.layout import administrator, render_page
from blueprints.console.quarantine.filter import (
    ALL_FIELD,
    COUNTED_AT_FIELD,
    QuarantineFilter,
    check_query,
    parse_selection,
)
from blueprints.console.quarantine.listing import CAUSE_COUNT_CAP
from blueprints.console.responses import redirect
from restante.errors import ValidationFailed
from restante.identity.administrators import Administrator
from restante.identity.called import called
from restante.identity.roles import Right, may
from restante.identity.sessions import SignedIn
from restante.inbox.inspection import inspect
from restante.inbox.triage import jobs
from restante.inbox.triage.causes import list_groups
from restante.inbox.triage.jobs import Action, Job, Order, SelectionChanged
from restante.inbox.triage.listing import COUNTED as EVENT_COUNT_CAP
from restante.inbox.triage.under_way import under_way
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session

blueprint = Blueprint("redrive", __name__)

MAX_REASON_LENGTH = 2_000
MAX_INBOXES_SHOWN = 6
"""So many are named of those that a job concerns."""
SELECTION_CHANGED = (
    "The events are no longer those that were counted, so nothing was done. "
    "This is what it would be now."
)
PACE_SECONDS = {"first": 0.05, "spread": 0.05, "slow": 1.0, "now": 0.0}
"""Seconds between two events; `first`: one goes alone, the rest once it is completed."""


@blueprint.get("/quarantine/redrive")
@permission_required(Right.EVENTS_REDRIVE)
def confirm(session: Session, who: SignedIn) -> Response:
    """What putting these back would do now."""
    return _render_dry_run(session, who, Action.REDRIVE)


@blueprint.post("/quarantine/redrive")
@permission_required(Right.EVENTS_REDRIVE, most_bytes=BodyLimit.PAYLOAD_FORM)
def create(session: Session, who: SignedIn) -> Response:
    """Put back those that were counted."""
    return _start_job(session, who, Action.REDRIVE)


@blueprint.get("/quarantine/discard")
@permission_required(Right.EVENTS_DISCARD)
def confirm_discard(session: Session, who: SignedIn) -> Response:
    """What giving these up would do now."""
    return _render_dry_run(session, who, Action.DISCARD)


@blueprint.post("/quarantine/discard")
@permission_required(Right.EVENTS_DISCARD, most_bytes=BodyLimit.PAYLOAD_FORM)
def discard(session: Session, who: SignedIn) -> Response:
    """Give up those that were counted."""
    return _start_job(session, who, Action.DISCARD)


def _render_dry_run(session: Session, who: SignedIn, action: Action) -> Response:
    admin, typed = administrator(who), load_triage_form(session, who)
    chosen = load_selection(session, who, typed)
    try:
        dry = jobs.count(session, admin, _build_order(action, chosen))
    except ValidationFailed:
        return render_no_matches(session, who, action, status=404)
    if not dry.matched:  # no form for nothing; of a cause it is as if there never was one
        status = 404 if "cause" in chosen.fields else 200
        return render_no_matches(
            session, who, action, status=status, everything=ALL_FIELD in chosen.fields
        )
    role = who.operator.role
    return render_page(
        "quarantine/redrive_or_discard.html",
        session,
        who,
        here="quarantine",
        action=action,
        chosen=chosen,
        dry=dry,
        **describe_dry_run(session, admin, chosen, dry),
        most_inboxes=MAX_INBOXES_SHOWN,
        reason=typed.get("why", "")[:MAX_REASON_LENGTH],
        way=way if (way := typed.get("way")) in PACE_SECONDS else "first",
        patch=typed.get("patch", ""),
        form_key=new_form_key(),
        force="force" in typed,
        fault=typed.get("fault"),
        field=typed.get("field"),
        may_redrive=may(role, Right.EVENTS_REDRIVE),
        may_discard=may(role, Right.EVENTS_DISCARD),
    )


def render_no_matches(
    session: Session, who: SignedIn, action: str, *, status: int, everything: bool = False
) -> Response:
    """That of what was chosen nothing lies there; `everything`: all that does was."""
    return render_page(
        "quarantine/no_matches.html",
        session,
        who,
        here="quarantine",
        status=status,
        action=action,
        everything=everything,
    )


def load_selection(session: Session, who: SignedIn, typed: MultiDict[str, str]) -> QuarantineFilter:
    """Which events an address means, or what was kept for it; counted up to now where they were not yet.

    Raises Unclear where neither says which.
    """
    asked = request.args
    check_query(asked)
    admin = administrator(who)
    chosen = parse_selection(
        session, admin, asked if any(name != DRAFT_FIELD for name in asked) else typed
    )
    return chosen if chosen.counted else chosen.counted_at(database_now(session))


def redirect_with_error(
    session: Session, who: SignedIn, verb: str, fault: str, field: str = "", **more: str
) -> Response:
    """Back to the form, at an address of the same events, with all that was typed and what is wrong."""
    chosen = parse_selection(session, administrator(who), request.form)
    draft = save_triage_form(session, who, fault=fault, field=field, **more)
    counted = {COUNTED_AT_FIELD: ""} if fault == SELECTION_CHANGED else {}
    return redirect(f"/quarantine/{verb}{chosen.query(**counted, **{DRAFT_FIELD: draft})}")


def describe_dry_run(
    session: Session, admin: Administrator, chosen: QuarantineFilter, dry: Job
) -> dict[str, Any]:
    """The causes as people know them, what would go first, whose inboxes these are, what runs over them."""
    most = EVENT_COUNT_CAP if "cause" in chosen.fields else CAUSE_COUNT_CAP
    causes = [] if chosen.events else list_groups(session, admin, chosen.filter, most=most)
    running = [one for one in under_way(session, admin, chosen.chosen) if one.many]
    first = None
    if dry.first_event_id is not None:
        first = inspect(session, admin, decode_id(Prefix.EVENT, dry.first_event_id))
    ids = [agent_id for agent_id, _ in dry.inboxes[:MAX_INBOXES_SHOWN]]
    if first is not None:
        ids.append(first.recipient_id)
    names = called(session, admin.tenant_id, [*ids, *(one.job.actor_id for one in running)])
    return {
        "cause": causes[0] if causes and "cause" in chosen.fields else None,
        "causes": causes,
        "first": first,
        "names": names,
        "running": running,
    }


def switch_action(session: Session, who: SignedIn, **more: str) -> Response | None:
    """On to what `to` says, counted anew, with all that was typed; None: the form is to be carried out."""
    to = request.form.get("to")
    if to not in TRIAGE_ACTIONS:
        return None
    chosen = parse_selection(session, administrator(who), request.form)
    draft = save_triage_form(session, who, **more)
    return redirect(f"/quarantine/{to}{chosen.query(**{COUNTED_AT_FIELD: '', DRAFT_FIELD: draft})}")


def _start_job(session: Session, who: SignedIn, action: Action) -> Response:
    admin, form = administrator(who), request.form
    if (turned := switch_action(session, who)) is not None:
        return turned
    reason = form.get("why", "").strip()
    if not reason or len(reason) > MAX_REASON_LENGTH:
        said = "Say why" if not reason else f"At most {MAX_REASON_LENGTH:,} characters"
        fault = f"{said}: it is kept with each event and in the audit. Nothing was done."
        return redirect_with_error(session, who, action, fault, "why")
    force = action is Action.REDRIVE and form.get("force") == "yes"
    expected = parse_count(form.get("matched" if force else "total", ""))
    if not force and expected == 0:
        fault = "None would go: all would run late or twice. Tick that, or leave them. Nothing was done."
        return redirect_with_error(session, who, action, fault, "force")
    if action is Action.DISCARD and parse_count(form.get("typed", "")) != expected:
        fault = "That is not the number of events. Nothing was done."
        return redirect_with_error(session, who, action, fault, "typed")
    way = form.get("way", "first") if action is Action.REDRIVE else "now"
    if way not in PACE_SECONDS:
        fault = "Choose how they go. Nothing was done."
        return redirect_with_error(session, who, action, fault, "way")
    order = _build_order(
        action,
        parse_selection(session, admin, form),
        reason=reason,
        force=force,
        stagger_seconds=PACE_SECONDS[way],
        canary=way == "first",
        expected=-1 if expected is None else expected,
    )
    try:
        job_id = create_once(session, who, lambda: jobs.start(session, admin, order))
    except SelectionChanged:
        return redirect_with_error(session, who, action, SELECTION_CHANGED)
    except ValidationFailed:
        return render_no_matches(session, who, action, status=404)
    return redirect(f"/quarantine/jobs/{encode_id(Prefix.JOB, job_id)}")


def _build_order(action: Action, chosen: QuarantineFilter, **more: Any) -> Order:
    return Order(action=action, chosen=chosen.chosen, **{"reason": "", **more})


def parse_count(text: str) -> int | None:
    """The number that was sent or typed; None: it is none."""
    plain = text.replace(",", "").replace("\N{NO-BREAK SPACE}", "").strip()
    return int(plain) if plain.isascii() and plain.isdigit() and len(plain) < 10 else None
