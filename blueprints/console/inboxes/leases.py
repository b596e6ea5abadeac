"""Release leases, and deliver events before their scheduled time or the end of their retry delay."""

from __future__ import annotations

import re
from functools import partial

from flask import Blueprint, flash, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response
from werkzeug.datastructures import MultiDict

from blueprints.api_common import BodyLimit
from blueprints.console.common import current_user, forms, permission_required, render_form
from blueprints.console.common.filters import plural
from blueprints.console.common.forms import InvalidInput
from blueprints.console.inboxes.agent import load_inbox
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.leasing.member_release import MAX_LEASES, release_leases
from restante.inbox.state.deliver_now import deliver_now, retry_failed
from restante.lifecycle import Status
from restante.models.accounts import Client
from restante.permissions.roles import Permission
from restante.reporting.events.event_labels import load_labels
from restante.reporting.inboxes.inbox_events import list_events, list_leases
from restante.times import parse_time
from restante_server.extensions import run_transaction

blueprint = Blueprint("leases", __name__)

_LEASE = re.compile(r"evt_([0-9a-f]{32}):([0-9]{1,15})")
"""A lease in a URL or form: the event's id and the claim generation."""
EVENTS_PER_TRANSACTION = 200
EVENTS_PER_REQUEST = 10_000


@blueprint.get("/inboxes/<agent_id>/release")
@permission_required(Permission.EVENTS_REDRIVE)
def confirm(session: Session, agent_id: str) -> Response:
    """Show the leases that `lease` names, or else those of `consumer`, or else all of them."""
    return _render_form(session, load_inbox(session, agent_id).agent, request.args)


@blueprint.post("/inboxes/<agent_id>/release")
@permission_required(
    Permission.EVENTS_REDRIVE, draft_label="Release leases", max_bytes=BodyLimit.PAYLOAD_FORM
)
def release(session: Session, agent_id: str) -> Response:
    """Release the leases in the form. A claim that was made since then is never released."""
    agent, reason = load_inbox(session, agent_id).agent, forms.read_typed_reason()
    generations = _parse_leases(agent, request.form)
    if not generations:
        raise _invalid(agent, "Select at least one lease.")
    if len(reason) > forms.MAX_REASON_LENGTH:
        error = f"Enter a reason of up to {forms.MAX_REASON_LENGTH:,} characters."
        return _render_form(
            session, agent, request.form, forms.FormError(errors={"audit_reason": error})
        )
    count = len(
        release_leases(session, current_user.admin, agent, generations, reason=reason or None)
    )
    if not count:
        return _render_form(session, agent, request.form, forms.FormError(status=409))
    if len(generations) == 1:
        (event_id,) = generations
        return redirect(
            url_for("console.events.show", event_id=encode_id(Prefix.EVENT, event_id)), 303
        )
    ended = len(generations) - count
    note = f" {plural(ended, 'other lease')} had already ended." if ended else ""
    flash(f"Released {plural(count, 'lease')}.{note}")
    return redirect(url_for("console.agent.in_flight", agent_id=agent_id), 303)


@blueprint.post("/events/<event_id>/deliver")
@permission_required(Permission.EVENTS_REDRIVE)
def deliver(session: Session, event_id: str) -> Response:
    """Make a waiting event available. The event's page shows the outcome, also of a repeat."""
    generation = forms.parse_count(request.form.get("generation", "")) or 0
    deliver_now(session, current_user.admin, decode_id(Prefix.EVENT, event_id), generation)
    return redirect(url_for("console.events.show", event_id=event_id), 303)


def _parse_leases(agent: Client, fields: MultiDict[str, str]) -> dict[bytes, int]:
    """Return the claim generation by event id. Raise InvalidInput for a malformed lease."""
    matches = [_LEASE.fullmatch(text) for text in fields.getlist("lease")]
    if not all(matches) or len(matches) > MAX_LEASES:
        raise _invalid(agent, f"Select up to {MAX_LEASES} leases in the list.")
    return {bytes.fromhex(match[1]): int(match[2]) for match in matches if match}


def _invalid(agent: Client, remedy: str) -> forms.InvalidInput:
    back_url = url_for("console.agent.in_flight", agent_id=agent.public_id)
    return forms.InvalidInput(f"Lease: {remedy} Nothing was changed.", back_url=back_url)


def _render_form(
    session: Session,
    agent: Client,
    fields: MultiDict[str, str],
    error: forms.FormError | None = None,
) -> Response:
    generations = _parse_leases(agent, fields)
    if "selected" in fields and not generations:
        raise _invalid(agent, "Select at least one lease.")
    leases = list_leases(
        session,
        current_user.admin,
        agent,
        consumer=fields.get("consumer"),
        generations=generations,
        limit=MAX_LEASES + 1,
    )
    return render_form(
        "console/inboxes/release.html",
        error=error,
        agent=agent,
        leases=leases[:MAX_LEASES],
        labels=load_labels(session, current_user.admin, [lease.event_id for lease in leases]),
        has_more=len(leases) > MAX_LEASES,
        ended=len(generations) - len(leases) if generations else 0,
        reason=fields.get("audit_reason", "")[: forms.MAX_REASON_LENGTH],
        max_reason_length=forms.MAX_REASON_LENGTH,
    )


@blueprint.post("/inboxes/<agent_id>/retry")
@permission_required(Permission.EVENTS_REDRIVE, own_transactions=True)
def retry_all(agent_id: str) -> Response:
    """Retry the events that had failed when the form was shown, oldest first."""
    admin = current_user.admin
    agent = run_transaction(lambda session: load_inbox(session, agent_id).agent)
    list_url = partial(
        url_for, "console.inboxes.show", agent_id=agent_id, status="pending", retrying="yes"
    )
    try:
        shown_at = parse_time(request.form.get("shown_at", ""))
    except ValueError:
        message = "The form has no valid time in shown_at. Reload the page and try again."
        raise InvalidInput(message, back_url=list_url()) from None

    def retry_page(session: Session, token: str | None) -> tuple[int, str | None]:
        page = list_events(
            session,
            admin,
            agent,
            Status.PENDING,
            limit=EVENTS_PER_TRANSACTION,
            token=token,
            newest_first=False,
            only_delayed=True,
        )
        event_ids = [event.event_id for event in page.items]
        return retry_failed(session, admin, agent, event_ids, failed_by=shown_at), page.next_token

    retried, token = run_transaction(partial(retry_page, token=None))
    while token and retried < EVENTS_PER_REQUEST:
        count, token = run_transaction(partial(retry_page, token=token))
        retried += count
    note = (
        "That is the limit for one request. Select Retry all now again to continue."
        if token
        else "Any that the agent postponed without an error, or that have just failed again, keep waiting."
    )
    if retried:
        flash(f"{plural(retried, 'event')} can be claimed again. {note}")
    else:
        flash(f"No events were retried. {note}", "info")
    return redirect(list_url(), 303)
