"""Find the jobs whose questions have expired in an inbox."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from itertools import product
from typing import NamedTuple

import orjson
from sqlalchemy import bindparam
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.projects import load_projects
from restante.accounts.tenants import load_redacted_paths
from restante.dismissals import ALERT_LIFETIME
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import lookup, timeline
from restante.inbox.events.indexes import select_events
from restante.inbox.events.lookup import StoredRow
from restante.inbox.events.titles import name_event
from restante.lifecycle import State
from restante.models.inbox import InboxEvent, QueueEntry
from restante.storage.repeated_select import RepeatedSelect

_SAMPLE_SIZE = 20
"""The number of an inbox's latest expired events that are examined."""


class AskingJob(NamedTuple):
    """The event that waited for a question. `label` is the name that people see."""

    event_id: str
    label: str


class ExpiredQuestions(NamedTuple):
    """The jobs behind an inbox's latest expired events, and whether those were all questions."""

    jobs: Sequence[AskingJob] = ()
    are_all: bool = False


def load_expired_questions(
    session: Session, admin: AdminCaller, agent_ids: Sequence[bytes], now: datetime
) -> dict[bytes, ExpiredQuestions]:
    """Return, by agent id, the jobs whose questions have expired in the last day, newest first."""
    if not agent_ids:
        return {}
    expired = _sample_expired(session, admin.tenant_id, agent_ids, now - ALERT_LIFETIME)
    jobs = _load_jobs(session, admin, [id_ for ids in expired.values() for id_ in ids])
    return {
        agent_id: ExpiredQuestions(list(dict.fromkeys(found)), len(found) == len(ids))
        for agent_id, ids in expired.items()
        if (found := [jobs[id_] for id_ in ids if id_ in jobs])
    }


def _sample_expired(
    session: Session, tenant_id: bytes, agent_ids: Sequence[bytes], since: datetime
) -> dict[bytes, list[bytes]]:
    projects = load_projects(session, tenant_id).values()
    queues = [{"agent": id_, "project": each.id} for id_, each in product(agent_ids, projects)]
    expired: dict[bytes, list[bytes]] = {agent_id: [] for agent_id in agent_ids}
    for queue, rows in zip(queues, _LAST_EXPIRED.rows_for_each(session, queues), strict=True):
        expired[queue["agent"]] += [row.event_id for row in rows if row.finished_at >= since]
    return {id_: sorted(ids, reverse=True)[:_SAMPLE_SIZE] for id_, ids in expired.items()}


def _load_jobs(
    session: Session, admin: AdminCaller, ids: Sequence[bytes]
) -> dict[bytes, AskingJob]:
    """Return the job of each of these events that is a question, by the question's id."""
    causes = {
        row.event_id: cause_id
        for row in (lookup.iter_envelopes(session, ids) if ids else ())
        if (cause_id := decode_id(Prefix.EVENT, orjson.loads(row.envelope)["causation_id"] or ""))
    }
    if not causes:
        return {}
    # A sender can name any cause, but the server sets that of a question for which an event waits.
    awaited = timeline.list_questions(session, set(causes.values()))
    causes = {id_: cause_id for id_, cause_id in causes.items() if id_ in awaited}
    shows_title, jobs = not load_redacted_paths(session, admin), {}
    for event_id, event in lookup.load_events(session, list(causes.values()), StoredRow).items():
        envelope = orjson.loads(event.row.envelope)
        title = envelope.get("title") if shows_title else None
        label = name_event(title, envelope["type"], event.sequence_number)
        jobs[event_id] = AskingJob(encode_id(Prefix.EVENT, event_id), label)
    return {id_: jobs[cause_id] for id_, cause_id in causes.items() if cause_id in jobs}


_LAST_EXPIRED = RepeatedSelect(
    select_events(QueueEntry.__table__, InboxEvent.event_id, InboxEvent.finished_at)
    .where(
        QueueEntry.recipient_id == bindparam("agent"),
        QueueEntry.project_id == bindparam("project"),
        QueueEntry.state == State.EXPIRED.value,
    )
    .order_by(QueueEntry.rank.desc(), QueueEntry.sequence_number.desc())
    .limit(_SAMPLE_SIZE)
)
