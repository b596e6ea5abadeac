"""Retry all failed events of an inbox without waiting for their delays."""

from __future__ import annotations

from datetime import datetime
from functools import partial

from flask import Blueprint, flash, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common.filters import plural
from blueprints.console.common.forms import InvalidInput
from blueprints.console.common.guard import permission_required
from blueprints.console.common.user import current_user
from blueprints.console.inboxes.agent import load_inbox
from restante.inbox.deliver_now import retry_failed
from restante.lifecycle import Status
from restante.permissions.roles import Permission
from restante.reporting.inbox_events import list_events
from restante_server.extensions import run_transaction

blueprint = Blueprint("retries", __name__)

EVENTS_PER_TRANSACTION = 200
EVENTS_PER_REQUEST = 10_000


@blueprint.post("/inboxes/<agent_id>/retry")
@permission_required(Permission.EVENTS_REDRIVE, own_transactions=True)
def retry_all(agent_id: str) -> Response:
    """Retry the events that had failed when the form was shown, oldest first."""
    admin = current_user.admin
    agent = run_transaction(lambda session: load_inbox(session, agent_id).agent)
    list_url = partial(
        url_for, "console.inboxes.show", agent_id=agent_id, state="pending", retrying="yes"
    )
    try:
        shown_at = datetime.fromisoformat(request.form.get("shown_at", "")).replace(tzinfo=None)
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
