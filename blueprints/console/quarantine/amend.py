"""Amend quarantined events: one in an editor, or many with a JSON merge patch."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from hashlib import sha256
from typing import Any

import orjson
from flask import Response, request

from blueprints.api.body_limits import BodyLimit
from blueprints.console import forms
from blueprints.console.drafts import load_triage_form
from blueprints.console.guard import deny, permission_required
from blueprints.console.json_format import MAX_DISPLAY_BYTES, format_json, with_redaction_labels
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.lookups import load_names
from blueprints.console.quarantine import redrive
from blueprints.console.quarantine.filter import parse_selection
from blueprints.console.quarantine.jobs import redirect_to_job, start_job_once
from blueprints.console.quarantine.line_diff import diff_lines
from blueprints.console.user import current_user
from restante.accounts.operators import Administrator
from restante.errors import NotFound, RestanteError, ValidationFailed
from restante.inbox.json_text import MAX_DEPTH, NESTED
from restante.lifecycle import Status
from restante.permissions.roles import Permission, PermissionDenied
from restante.quarantine import jobs
from restante.quarantine.amend import NotPatched, check_may_write, find_duplicate_key
from restante.quarantine.jobs import SelectionChanged, TriageAction, TriageJob, TriageRequest
from restante.reporting.event_detail import inspect_event, read_patched, read_payload
from restante.session import Session
from restante.storage.ids import Prefix, decode_id, encode_id
from restante_server.extensions import app_state

blueprint = SectionBlueprint("amend", __name__, section="quarantine")

EMPTY_PATCH = "{\n  \n}"
PATCH_CHANGED = (
    "The patch or its options changed after the preview. Review the new preview and submit again."
)


@blueprint.post("/events/<event_id>/amend")
@permission_required(Permission.EVENTS_REDRIVE, max_bytes=BodyLimit.PAYLOAD_FORM)
def single(session: Session, event_id: str) -> Response | RestanteError:
    """Open the editor, preview the change or apply it, depending on the field `step`."""
    admin, raw_id = current_user.admin, decode_id(Prefix.EVENT, event_id)
    event = inspect_event(session, admin, raw_id)
    step, edited = request.form.get("step"), request.form.get("payload", "")
    edited = edited.replace("\r\n", "\n")
    if step == "go" and (job_id := forms.previous_result(session)) is not None:
        return redirect_to_job(job_id)
    quarantined = event.status is Status.QUARANTINED and event.superseded_by is None
    if event.assigned or not quarantined:
        return render_page("quarantine/no_matches.html", session, status=409, assigned=quarantined)
    try:
        original = format_json(read_payload(session, admin, raw_id) or b"{}", max_bytes=None)
    except PermissionDenied as denied:
        return deny(session, denied)
    order = TriageRequest(
        action=TriageAction.AMEND,
        chosen=[raw_id],
        reason=forms.read_reason(),
        force=request.form.get("force") == "yes",
        amended_payload=edited.encode("utf-8", "surrogatepass"),
    )
    needs_force = _needs_force(session, admin, order)
    error, diff = None, None
    if step not in ("check", "go"):
        edited = original
    else:
        error = validate_json(edited, max_bytes=app_state().settings.payload_limit_bytes)
        diff = diff_lines(original, edited) if error is None else None
        if error is None and step == "go" and forms.check_reason():
            error = f"Enter a reason of up to {forms.MAX_REASON_LENGTH:,} characters."
        elif error is None and step == "go" and needs_force and not order.force:
            error = "This event might run twice or in the wrong order. Select “Amend anyway” to continue."
    if step == "go" and error is None:
        try:
            return start_job_once(session, order)
        except ValidationFailed:
            return render_page("quarantine/no_matches.html", session, status=409)
    return render_page(
        "quarantine/amend_event.html",
        session,
        event=event,
        json_text=edited,
        reason=forms.read_typed_reason(),
        error=forms.FormError(error) if error else None,
        needs_force=needs_force,
        force=order.force,
        checked=step in ("check", "go"),
        diff=diff,
        names=load_names(session, [event.recipient_id]),
    )


def _needs_force(session: Session, admin: Administrator, order: TriageRequest) -> bool:
    try:
        return not jobs.preview_job(session, admin, replace(order, force=False)).total
    except ValidationFailed:  # The event has left the quarantine. The job will report that.
        return False


def validate_json(text: str, *, max_bytes: int, noun: str = "payload") -> str | None:
    """Return why the text is not a valid payload or patch, with its position, or None."""
    if (size := len(text.encode("utf-8", "surrogatepass"))) > max_bytes:
        return f"The {noun} is {size:,} bytes. The limit is {max_bytes:,} bytes."
    try:
        value = json.loads(text, parse_int=float)  # int() refuses more than 4,300 digits
    except json.JSONDecodeError as error:
        return f"Line {error.lineno}, column {error.colno}: {error.msg}."
    except RecursionError:
        return f"The {noun} is nested more than {MAX_DEPTH} levels deep."
    if not isinstance(value, dict):
        return f"Line 1, column 1: The {noun} must be a JSON object."
    if NESTED.match(text.lstrip().encode("utf-8", "surrogatepass")) is None:
        return f"The {noun} is nested more than {MAX_DEPTH} levels deep."
    try:
        orjson.loads(text)
    except (orjson.JSONDecodeError, UnicodeEncodeError) as error:
        return f"The {noun} is not valid JSON: {error}."
    return None


@blueprint.get("/quarantine/amend")
@permission_required(Permission.EVENTS_REDRIVE)
def confirm_bulk(session: Session) -> Response:
    """Show the merge patch form, and a dry run once the patch has been checked."""
    admin, draft = current_user.admin, load_triage_form(session)
    checked = "checked" in draft
    text, force = _patch_text(draft), _is_forced(draft)
    problem = _validate_patch(text) if checked else None
    error = forms.FormError(problem, "patch") if problem else None
    if checked and error is None:
        try:
            check_may_write(session, admin, text.encode())
        except PermissionDenied as denied:
            error = forms.FormError(deny(session, denied).detail, "patch", status=403)
    checked = checked and error is None
    patch = text.encode() if checked else None
    selection = redrive.load_selection(session, draft)
    order = TriageRequest(
        action=TriageAction.PATCH,
        chosen=selection.target,
        reason="",
        merge_patch=patch,
        force=force,
        canary=True,
    )
    try:
        dry_run = jobs.preview_job(session, admin, order)
    except ValidationFailed:
        return redrive.render_no_matches(session, "amend", status=404)
    if not dry_run.matched:
        status = 404 if "cause" in selection.fields else 200
        if error is not None and error.status == 403:
            status = 403
        return redrive.render_no_matches(session, "amend", status=status, selected=selection.fields)
    return render_page(
        "quarantine/amend_bulk.html",
        session,
        **redrive.describe_dry_run(session, selection, dry_run, draft),
        json_text=text or EMPTY_PATCH,
        patch_hash=_hash_patch(draft),
        force=force,
        amended_count=dry_run.total - len(dry_run.fit.left_out if dry_run.fit else ()),
        skipped_count=dry_run.matched
        - (dry_run.assigned or 0)
        - (dry_run.removed or 0)
        - dry_run.total,
        checked=checked,
        error=error or redrive.read_saved_error(draft),
        fit=dry_run.fit,
        **(_preview_patch(session, dry_run, patch) if patch is not None else {}),
    )


@blueprint.post("/quarantine/amend")
@permission_required(Permission.EVENTS_REDRIVE, max_bytes=BodyLimit.PAYLOAD_FORM)
def bulk(session: Session) -> Response:
    """Check the merge patch or start the job, depending on the field `step`."""
    form = request.form
    extra = {"checked": "yes"} if "seen" in form and form.get("to") == "amend" else {}
    if (response := redrive.switch_action(session, **extra)) is not None:
        return response
    return _start_patch_job(session) if form.get("step") == "go" else _redirect_to_preview(session)


def _start_patch_job(session: Session) -> Response:
    form = request.form
    if (job_id := forms.previous_result(session)) is not None:
        return redirect_to_job(job_id)
    reason, pace = forms.read_reason(), form.get("way", "")
    error, field = "", ""
    if forms.check_reason():
        error, field = redrive.INVALID_REASON, "why"
    elif pace not in redrive.PACE_SECONDS:
        error, field = redrive.INVALID_PACE, "way"
    elif form.get("seen") != _hash_patch(form):
        error = PATCH_CHANGED
    if error or _validate_patch(_patch_text(form)) is not None:
        return redrive.redirect_with_error(session, "amend", error, field, checked="yes")
    expected = forms.parse_count(form.get("total", ""))
    order = TriageRequest(
        action=TriageAction.PATCH,
        chosen=parse_selection(session, form).target,
        merge_patch=_patch_text(form).encode(),
        reason=reason,
        force=_is_forced(form),
        stagger_seconds=redrive.PACE_SECONDS[pace],
        canary=pace == "first",
        expected=-1 if expected is None else expected,
    )
    try:
        return start_job_once(session, order)
    except SelectionChanged:
        return redrive.redirect_with_error(
            session, "amend", redrive.SELECTION_CHANGED, checked="yes"
        )
    except ValidationFailed:
        return redrive.render_no_matches(session, "amend", status=404)
    except PermissionDenied:  # The preview page shows and audits the denial.
        return _redirect_to_preview(session)


def _redirect_to_preview(session: Session) -> Response:
    """Save the input and redirect to the dry run, so that the page can be reloaded."""
    return redrive.redirect_to_form(session, "amend", {"checked": "yes"})


def _preview_patch(session: Session, dry_run: TriageJob, patch: bytes) -> dict[str, Any]:
    """Return the template variables for a diff of the first event that the patch fits."""
    first = None if dry_run.fit is None else dry_run.fit.first
    if first is None:
        return {}
    try:
        patched = read_patched(session, current_user.admin, first, patch)
    except (NotFound, NotPatched):  # The event left the quarantine after the dry run.
        return {}
    before, after = (
        with_redaction_labels(format_json(payload.read(MAX_DISPLAY_BYTES))) for payload in patched
    )
    return {
        "diff": diff_lines(before, after),
        "sample": encode_id(Prefix.EVENT, first),
        "redacted": bool(patched[0].rules),
    }


def _hash_patch(form: Mapping[str, str]) -> str:
    """Hash the checked input, to detect edits between the dry run and the job."""
    text = f"{_patch_text(form)}{_is_forced(form)}"
    return sha256(text.encode("utf-8", "surrogatepass")).hexdigest()


def _is_forced(form: Mapping[str, str]) -> bool:
    return form.get("force") == "yes"


def _patch_text(form: Mapping[str, str]) -> str:
    return form.get("patch", "").replace("\r\n", "\n")


def _validate_patch(text: str) -> str | None:
    max_bytes = app_state().settings.payload_limit_bytes
    error = validate_json(text, max_bytes=max_bytes, noun="merge patch")
    if error is None and (duplicate := find_duplicate_key(text.encode())) is not None:
        return f"The field {duplicate[:64]!r} appears twice in the same object. Remove one of them."
    return error
