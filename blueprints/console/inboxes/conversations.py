"""The events that share a correlation id or a first event, shown as a conversation."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, permission_required
from blueprints.console.common.json_viewer import choose_message_bytes
from blueprints.console.common.lookups import load_names
from blueprints.console.common.sealed import seal, unseal
from restante.accounts.projects import load_projects
from restante.ids import Prefix, decode_id
from restante.permissions.roles import Permission
from restante.reporting.events.conversations import (
    ACCESS_MINUTES,
    COUNT_CAP,
    Message,
    open_conversation,
    read_conversation,
)
from restante.reporting.events.event_labels import load_labels
from restante.storage.clock import database_now

blueprint = Blueprint("conversations", __name__)

PAGE_SIZE = 25
MAX_CORRELATION_ID_LENGTH = 128
_MIN_BAR_PERCENT = 0.6


@blueprint.get("/conversations")
@permission_required(Permission.EVENTS_READ)
def show(session: Session) -> ResponseReturnValue:
    """Show one page of a conversation, or ask for a correlation id if no event has the given one.

    `start` is the id of the page's first event, and `view` is the token that shows the contents.
    """
    admin, correlation_id = current_user.admin, request.args.get("correlation_id", "")
    start = _parse_start(request.args.get("start", ""))
    opened = unseal(session, request.args.get("view", ""), purpose=f"conversation {correlation_id}")
    conversation = read_conversation(
        session,
        admin,
        correlation_id,
        limit=PAGE_SIZE,
        start=decode_id(Prefix.EVENT, start or ""),
        shows_contents=opened is not None,
    )
    if conversation is None and correlation_id != correlation_id.strip():
        return redirect(url_for(".show", correlation_id=correlation_id.strip()), 303)
    if conversation is None:
        html = render_template(
            "console/inboxes/conversation_lookup.html",
            correlation_id=correlation_id[:MAX_CORRELATION_ID_LENGTH],
            max_length=MAX_CORRELATION_ID_LENGTH,
        )
        return html, 404 if correlation_id else 200
    messages = conversation.messages
    parties = [party for m in messages for party in (m.producer["id"], m.event.recipient_id)]
    contents = [message.content for message in messages if message.content]
    slugs = {message.project for message in messages}
    return render_template(
        "console/inboxes/conversation.html",
        correlation_id=correlation_id,
        conversation=conversation,
        waterfall=build_waterfall(messages, database_now(session)),
        start=start,
        view=request.args["view"] if conversation.shows_contents else None,
        names=load_names(session, parties),
        labels=load_labels(session, admin, [message.event.event_id for message in messages]),
        projects_without_payloads=[
            slug
            for slug, project in sorted(load_projects(session, admin.tenant_id).items())
            if slug in slugs and not project.keep_payload_seconds
        ],
        count_cap=COUNT_CAP,
        access_minutes=ACCESS_MINUTES,
        max_bytes=choose_message_bytes(part for c in contents for part in (c.payload, c.result)),
    )


@blueprint.post("/conversations")
@permission_required(Permission.EVENTS_READ, is_repeatable=True)
def show_contents(session: Session) -> Response:
    """Redirect to the conversation with its contents. This is a POST because it writes an audit entry."""
    correlation_id = request.form.get("correlation_id", "")
    open_conversation(session, current_user.admin, correlation_id)
    lifetime = timedelta(minutes=ACCESS_MINUTES)
    view = seal(session, "", purpose=f"conversation {correlation_id}", lifetime=lifetime)
    start = _parse_start(request.form.get("start", ""))
    return redirect(url_for(".show", correlation_id=correlation_id, start=start, view=view), 303)


def _parse_start(text: str) -> str | None:
    return text if decode_id(Prefix.EVENT, text) else None


@dataclass(frozen=True, slots=True)
class Bar:
    """A period. The numbers are percent of the full width.

    `kind` is `waiting` before the first claim, and `processing` for the latest run. Only that run's
    start is stored, so other runs and the waits after them are one bar of the kind `earlier`.
    """

    kind: str
    x: float
    width: float


@dataclass(frozen=True, slots=True)
class Waterfall:
    """The bars of each message, in the order of the messages, and the time that the width stands for."""

    rows: list[list[Bar]]
    span: timedelta

    @property
    def has_earlier(self) -> bool:
        """Whether the legend needs the kind `earlier`."""
        return any(bar.kind == "earlier" for bars in self.rows for bar in bars)


def build_waterfall(messages: Sequence[Message], now: datetime) -> Waterfall:
    """Place the messages between the first publish and the last end. An open message ends at `now`."""
    origin = min(message.event.created_at for message in messages)
    end = max(message.ended_at or now for message in messages)
    span = max(end - origin, timedelta(milliseconds=1))

    def place(kind: str, start: datetime, length: timedelta) -> Bar:
        width = min(100, max(_MIN_BAR_PERCENT, 100 * (length / span)))
        x = max(0, min(100 * ((start - origin) / span), 100 - width))
        return Bar(kind, round(x, 2), round(width, 2))

    rows = []
    for message in messages:
        bars = []
        if timing := message.timing:
            bars.append(place("waiting", timing.arrived_at, timing.waited))
            if timing.total:
                first_claimed_at = timing.arrived_at + timing.waited
                bars.append(
                    place("earlier", first_claimed_at, timing.waited_until - first_claimed_at)
                )
            if timing.run_started_at and timing.ran is not None:
                bars.append(place("processing", timing.run_started_at, timing.ran))
        rows.append(bars)
    return Waterfall(rows, span)
