"""The tool that lists the unfinished events without claiming them."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import datetime
from functools import partial

import orjson
from sqlalchemy.orm import Session

from blueprints.agents.blueprint import resolve_projects
from blueprints.mcp.tools.arguments import PageToken
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.inbox import REASONS
from blueprints.mcp.tools.results import PAGE_SIZE, RESULT_BYTES, Result, describe_next_page
from blueprints.model_text.fields import format_span
from blueprints.model_text.untrusted import Untrusted, encode, encode_start
from restante.ids import Prefix, encode_id
from restante.inbox.reading.event_counts import load_stats
from restante.inbox.reading.summary import refresh_summary
from restante.inbox.reading.unfinished import UnfinishedEvent, list_unfinished
from restante.lifecycle import ClaimEnd, State, awaits_answer, effective_state
from restante.models.types import not_null
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage import pagination

COLUMNS = "age | waits for | sender | type | title or start of payload"
NAME_CHARACTERS = 60
SUMMARY_CHARACTERS = 90
_LINES_BYTES = RESULT_BYTES - 1_000


def inbox(context: ToolContext, page_token: PageToken = None) -> Result:
    """List your unfinished events and their ages, in claim order, without claiming them."""
    context.require_inbox()
    page = context.run(partial(_list_page, context, page_token))
    return page | {"next": f"{context.describe_held()} {page['next']}".strip()}


def _list_page(
    context: ToolContext, token: str | None, session: Session, agent: Principal
) -> Result:
    projects = resolve_projects(agent, ScopeAction.READ, context.options.project or None)
    stats = load_stats(session, agent, projects)  # This also runs the inbox's due timers.
    list_key = ("unfinished", agent.public_id)
    after = pagination.decode(session, list_key, token)
    events, now = list_unfinished(session, agent.id, projects, after=after, limit=PAGE_SIZE + 1)
    lines = _fit_lines([_describe(event, now, context.consumer) for event in events[:PAGE_SIZE]])
    page = pagination.paginate(
        session, list_key, events, len(lines), lambda event: [event.rank, event.sequence_number]
    )
    total = stats["pending"] + stats["claimed"]
    if obstacle := _find_obstacle(session, agent):
        stats["claimable"] = 0
    step = obstacle if total and obstacle else _choose_step(stats["claimable"], total)
    return {
        "total": f"more than {total:,}" if stats.get("capped") else total,
        **{name: stats[name] for name in ("claimable", "scheduled", "quarantined")},
        "columns": lines and COLUMNS,
        "untrusted_content": lines and Untrusted("\n".join(lines)),
        **describe_next_page(page.next_token, step),
    }


def _find_obstacle(session: Session, agent: Principal) -> str | None:
    """Return why the agent cannot claim any event, or None."""
    if not (projects := agent.allowed_projects(ScopeAction.CLAIM)):
        return "This connection may list events, but not claim them."
    summary = refresh_summary(session, agent, projects)
    if summary.paused:
        return REASONS["paused"]
    return REASONS["throttled"] if summary.throttled_until else None


def _choose_step(claimable: int, total: int) -> str:
    if not total:
        return "Your inbox has no unfinished events."
    return "To work on events, call claim." if claimable else "No event can be claimed now."


def _fit_lines(lines: Sequence[str]) -> Sequence[str]:
    """Return the first lines that fit into one result. A page is never continued by `read_more`."""
    size = 0
    for index, line in enumerate(lines):
        size += len(json.dumps(line, ensure_ascii=False).encode())
        if size > _LINES_BYTES:
            return lines[:index]
    return lines


def _describe(event: UnfinishedEvent, now: datetime, consumer: str) -> str:
    """Return an event's line. The server's columns come first, so that no sender can forge them."""
    envelope = orjson.loads(event.envelope)
    title, waits_for = envelope.get("title"), _describe_wait(event, now, consumer)
    summary = encode(title) if title else encode_start(event.payload_start or b"")
    columns = [
        format_span(now - event.available_at),
        f"{waits_for}, priority {-event.rank}" if event.rank else waits_for,
        _shorten(encode(envelope["producer"]["name"]), NAME_CHARACTERS),
        _shorten(encode(envelope["type"]), NAME_CHARACTERS),
        _shorten(summary, SUMMARY_CHARACTERS),
    ]
    return " | ".join(columns)


def _describe_wait(event: UnfinishedEvent, now: datetime, consumer: str) -> str:
    state = effective_state(event, now)
    if state is State.CLAIMED:
        return "this connection" if event.consumer == consumer else "another worker"
    if state is State.WAITING:
        return "an earlier event of its ordering key"
    if state is State.DELAYED and awaits_answer(event):
        return f"the answer to {encode_id(Prefix.EVENT, not_null(event.question_id))}"
    if state is State.DELAYED:
        return f"a retry in {format_span(not_null(event.not_before) - now)}"
    if state is not State.CLAIMABLE:
        return "nothing, because it has just ended"
    return "claim (its question has ended)" if event.claim_ended_by == ClaimEnd.ASKED else "claim"


def _shorten(text: str, characters: int) -> str:
    return text if len(text) <= characters else text[: characters - 1] + "…"
