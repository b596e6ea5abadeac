"""Amend a quarantined event: its payload in an editor, what is wrong by line and column, a diff, a reason."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from hashlib import sha256
from typing import Any

import orjson
from flask import Blueprint, Response, request

from blueprints.body_limits import BodyLimit
from blueprints.console.drafts import DRAFT_FIELD, load_triage_form, save_triage_form
from blueprints.console.forms import create_once, new_form_key, previous_result
from blueprints.console.guard import deny, permission_required
from blueprints.console.json_format import format_json, with_redaction_labels
from blueprints.console.layout import administrator, render_page
from blueprints.console.quarantine.filter import ALL_FIELD, QuarantineFilter, parse_selection
from blueprints.console.quarantine.line_diff import diff_lines
from blueprints.console.quarantine.redrive import (
    MAX_INBOXES_SHOWN,
    MAX_REASON_LENGTH,
    PACE_SECONDS,
    SELECTION_CHANGED,
    describe_dry_run,
    load_selection,
    parse_count,
    redirect_with_error,
    render_no_matches,
    switch_action,
)
from blueprints.console.responses import redirect
from extensions import house
from restante.errors import NotFound, RestanteError, ValidationFailed
from restante.identity.administrators import Administrator
from restante.identity.called import called
from restante.identity.roles import Right, RightMissing
from restante.identity.sessions import SignedIn
from restante.inbox.inspection import Inspected, inspect, read_patched, read_payload
from restante.inbox.json_text import DEEPEST, NESTED
from restante.inbox.lifecycle import Status
from restante.inbox.merge_patch import named_twice
from restante.inbox.triage import jobs
from restante.inbox.triage.jobs import Action, Job, Order, SelectionChanged
from restante.inbox.triage.patching import NotPatched, check_may_write
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session

blueprint = Blueprint("amend", __name__)

EMPTY_PATCH = "{\n  \n}"
PATCH_CHANGED = (
    "Nothing was done: what changes was changed since it was checked. This is what it would do now."
)


@blueprint.post("/events/<event_id>/amend")
@permission_required(Right.EVENTS_REDRIVE, most_bytes=BodyLimit.PAYLOAD_FORM)
def single(session: Session, who: SignedIn, event_id: str) -> Response | RestanteError:
    """Opened, checked, or done; `step` says which. Only the last changes anything but the audit."""
    admin, raw = administrator(who), decode_id(Prefix.EVENT, event_id)
    event = inspect(session, admin, raw)
    step, typed = request.form.get("step"), request.form.get("payload", "")
    typed = typed.replace("\r\n", "\n")
    reason = request.form.get("why", "").strip()
    if step == "go" and (job_id := previous_result(session, who)) is not None:
        return redirect(f"/quarantine/jobs/{encode_id(Prefix.JOB, job_id)}")
    if (closed := _render_if_not_amendable(session, who, event)) is not None:
        return closed
    try:
        before = format_json(read_payload(session, admin, raw) or b"{}", most=None)
    except RightMissing as missing:
        return deny(session, who, missing)
    order = Order(
        action=Action.AMEND,
        chosen=[raw],
        reason=reason,
        force=request.form.get("force") == "yes",
        amended_payload=typed.encode("utf-8", "surrogatepass"),
    )
    needs_force = _needs_force(session, admin, order)
    fault, diff = None, None
    if step not in ("check", "go"):
        typed = before
    else:
        fault = validate_json(typed, most_bytes=house().settings.payload_limit_bytes)
        diff = diff_lines(before, typed) if fault is None else None
        if fault is None and step == "go" and not 0 < len(reason) <= MAX_REASON_LENGTH:
            fault = (
                f"Say why, in at most {MAX_REASON_LENGTH:,} characters: it is kept with the event."
            )
        elif fault is None and step == "go" and needs_force and not order.force:
            fault = (
                "It would run late, or a second time: say that it is to be amended all the same."
            )
    if step == "go" and fault is None:
        try:
            job_id = create_once(session, who, lambda: jobs.start(session, admin, order))
        except ValidationFailed:
            return render_page(
                "quarantine/no_matches.html", session, who, here="quarantine", status=409
            )
        return redirect(f"/quarantine/jobs/{encode_id(Prefix.JOB, job_id)}")
    return render_page(
        "quarantine/amend_event.html",
        session,
        who,
        here="quarantine",
        status=422 if fault else 200,
        event=event,
        typed=typed,
        form_key=new_form_key(),
        why=reason,
        fault=fault,
        needs_force=needs_force,
        force=order.force,
        checked=step in ("check", "go"),
        diff=diff,
        names=called(session, admin.tenant_id, [event.recipient_id]),
    )


def _render_if_not_amendable(session: Session, who: SignedIn, event: Inspected) -> Response | None:
    """What is shown in the place of an event that is not amended; None: it may be."""
    lies = event.status is Status.QUARANTINED and event.superseded_by is None
    if lies and not event.assigned:
        return None
    page = "quarantine/no_matches.html"
    return render_page(page, session, who, here="quarantine", status=409, assigned=lies)


def _needs_force(session: Session, admin: Administrator, order: Order) -> bool:
    try:
        return not jobs.count(session, admin, replace(order, force=False)).total
    except ValidationFailed:  # it has left, which its job will say
        return False


def validate_json(text: str, *, most_bytes: int, what: str = "payload") -> str | None:
    """What keeps the text from being a payload, or a patch of one, and where; None: nothing."""
    if len(text.encode("utf-8", "surrogatepass")) > most_bytes:
        return f"A {what} may have {most_bytes:,} bytes; this has more."
    try:
        value = json.loads(text, parse_int=float)  # int() refuses more than 4,300 digits
    except json.JSONDecodeError as error:
        return f"Line {error.lineno}, column {error.colno}: {error.msg}."
    except RecursionError:
        return f"It is nested deeper than {DEEPEST} levels."
    if not isinstance(value, dict):
        return f"Line 1, column 1: a {what} is a JSON object, {{ … }}."
    if NESTED.match(text.lstrip().encode("utf-8", "surrogatepass")) is None:
        return f"It is nested deeper than {DEEPEST} levels."
    try:
        orjson.loads(text)
    except (orjson.JSONDecodeError, UnicodeEncodeError) as error:
        return f"It is no JSON: {error}."
    return None


@blueprint.get("/quarantine/amend")
@permission_required(Right.EVENTS_REDRIVE)
def confirm_bulk(session: Session, who: SignedIn) -> Response:
    """Which events, and room for what changes in each; once that was checked, what it would do."""
    return _render_patch_form(session, who)


@blueprint.post("/quarantine/amend")
@permission_required(Right.EVENTS_REDRIVE, most_bytes=BodyLimit.PAYLOAD_FORM)
def bulk(session: Session, who: SignedIn) -> Response:
    """Checked, or done; `step` says which. Only the second changes anything but the audit."""
    form = request.form
    again = {"checked": "yes"} if "seen" in form and form.get("to") == "amend" else {}
    if (turned := switch_action(session, who, **again)) is not None:
        return turned
    return (
        _start_patch_job(session, who)
        if form.get("step") == "go"
        else _redirect_to_preview(session, who)
    )


def _start_patch_job(session: Session, who: SignedIn) -> Response:
    form, admin = request.form, administrator(who)
    if (job_id := previous_result(session, who)) is not None:
        return redirect(f"/quarantine/jobs/{encode_id(Prefix.JOB, job_id)}")
    reason, way = form.get("why", "").strip(), form.get("way", "")
    fault, field = "", ""
    if not 0 < len(reason) <= MAX_REASON_LENGTH:
        fault, field = (
            f"Say why, in at most {MAX_REASON_LENGTH:,} characters. Nothing was done.",
            "why",
        )
    elif way not in PACE_SECONDS:
        fault, field = "Choose how they go. Nothing was done.", "way"
    elif form.get("seen") != _hash_patch(form):
        fault = PATCH_CHANGED
    if fault or _validate_patch(_patch_text(form)) is not None:
        return redirect_with_error(session, who, "amend", fault, field, checked="yes")
    expected = parse_count(form.get("total", ""))
    order = _build_patch_order(
        parse_selection(session, admin, form),
        patch=_patch_text(form).encode(),
        reason=reason,
        force=_is_forced(form),
        stagger_seconds=PACE_SECONDS[way],
        canary=way == "first",
        expected=-1 if expected is None else expected,
    )
    try:
        job_id = create_once(session, who, lambda: jobs.start(session, admin, order))
    except SelectionChanged:
        return redirect_with_error(session, who, "amend", SELECTION_CHANGED, checked="yes")
    except ValidationFailed:
        return render_no_matches(session, who, "amend", status=404)
    except RightMissing:  # which the page says, and the audit
        return _redirect_to_preview(session, who)
    return redirect(f"/quarantine/jobs/{encode_id(Prefix.JOB, job_id)}")


def _redirect_to_preview(session: Session, who: SignedIn) -> Response:
    """On to what it would do, or what is wrong with it, at an address that one can come back to."""
    chosen = parse_selection(session, administrator(who), request.form)
    draft = save_triage_form(session, who, checked="yes")
    return redirect(f"/quarantine/amend{chosen.query(**{DRAFT_FIELD: draft})}")


def _render_patch_form(session: Session, who: SignedIn) -> Response:
    admin, before, status = administrator(who), load_triage_form(session, who), 200
    checked = "checked" in before
    text, force = _patch_text(before), _is_forced(before)
    wrong = _validate_patch(text) if checked else None
    if checked and wrong is None:
        try:
            check_may_write(session, admin, text.encode())
        except RightMissing as missing:
            wrong, status = deny(session, who, missing).detail, 403
    checked = checked and wrong is None
    patch = text.encode() if checked else None
    chosen = load_selection(session, who, before)
    try:
        dry = jobs.count(session, admin, _build_patch_order(chosen, patch=patch, force=force))
    except ValidationFailed:
        return render_no_matches(session, who, "amend", status=404)
    if not dry.matched:
        status = 404 if status == 200 and "cause" in chosen.fields else status
        return render_no_matches(
            session, who, "amend", status=status, everything=ALL_FIELD in chosen.fields
        )
    way = before.get("way", "first")
    return render_page(
        "quarantine/amend_bulk.html",
        session,
        who,
        here="quarantine",
        status=422 if wrong and status == 200 else status,
        chosen=chosen,
        dry=dry,
        **describe_dry_run(session, admin, chosen, dry),
        most_inboxes=MAX_INBOXES_SHOWN,
        typed=text or EMPTY_PATCH,
        seen=_hash_patch(before),
        force=force,
        goes=dry.total - len(dry.fit.left_out if dry.fit else ()),
        left=dry.matched - (dry.assigned or 0) - (dry.removed or 0) - dry.total,
        checked=checked,
        fault=wrong or before.get("fault"),
        field="patch" if wrong else before.get("field"),
        fit=dry.fit,
        **(_preview_patch(session, admin, dry, patch) if patch is not None else {}),
        reason=before.get("why", "")[:MAX_REASON_LENGTH],
        way=way if way in PACE_SECONDS else "first",
        form_key=new_form_key(),
    )


def _preview_patch(
    session: Session, admin: Administrator, dry: Job, patch: bytes
) -> dict[str, Any]:
    """What the patch would make of the first that it fits, as lines that change."""
    first = None if dry.fit is None else dry.fit.first
    if first is None:
        return {}
    try:
        one = read_patched(session, admin, first, patch)
    except (NotFound, NotPatched):  # it has left since it was counted
        return {}
    before, after = (with_redaction_labels(format_json(text)) for text in (one.before, one.after))
    return {
        "diff": diff_lines(before, after),
        "sample": encode_id(Prefix.EVENT, first),
        "redacted": bool(one.rules),
    }


def _build_patch_order(chosen: QuarantineFilter, *, patch: bytes | None, **more: Any) -> Order:
    return Order(
        action=Action.PATCH, chosen=chosen.chosen, merge_patch=patch, **{"reason": "", **more}
    )


def _hash_patch(form: Mapping[str, str]) -> str:
    """Of what was checked, so that nothing goes that was changed since."""
    said = f"{_patch_text(form)}{_is_forced(form)}"
    return sha256(said.encode("utf-8", "surrogatepass")).hexdigest()


def _is_forced(form: Mapping[str, str]) -> bool:
    return form.get("force") == "yes"


def _patch_text(form: Mapping[str, str]) -> str:
    return form.get("patch", "").replace("\r\n", "\n")


def _validate_patch(text: str) -> str | None:
    most_bytes = house().settings.payload_limit_bytes
    wrong = validate_json(text, most_bytes=most_bytes, what="merge patch")
    if wrong is None and (twice := named_twice(text.encode())) is not None:
        return f"It names the member {twice[:64]!r} twice in one object."
    return wrong
