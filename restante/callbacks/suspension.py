"""Suspend a callback and tell its agent. Undelivered events stay in the inbox."""

from __future__ import annotations

from datetime import datetime

import orjson
from sqlalchemy.orm import Session

from restante.callbacks import callbacks
from restante.callbacks.access import load_active_agents
from restante.callbacks.callbacks import SUSPENDED_EVENT_TYPE
from restante.inbox.state.reports import SERVER_PRODUCER, append_before_commit, build_server_event
from restante.models.callbacks import Callback
from restante.permissions.principal import CachedProject
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import format_timestamp


def suspend(session: Session, hook: Callback, reason: str, now: datetime) -> None:
    """Suspend a locked callback, and notify its agent.

    The agent gets an event in the same transaction, if it is active and may read or claim in a
    project.
    """
    callbacks.change_status(session, hook, callbacks.CallbackTransition.SUSPEND, now)
    hook.status_reason, hook.suspended_at = reason, now
    session.flush()
    project = _choose_notice_project(session, hook)
    if project is not None:
        _append_suspension_event(session, hook, project, reason, now)


def _choose_notice_project(session: Session, hook: Callback) -> CachedProject | None:
    """Choose a project that the agent can read, preferring the callback's own projects."""
    agent = load_active_agents(session, [hook.agent_id]).get(hook.agent_id)
    if agent is None:
        return None
    actions = (ScopeAction.CLAIM, ScopeAction.READ)
    readable = {p.slug: p for action in actions for p in agent.allowed_projects(action)}
    slugs = sorted(readable, key=lambda slug: (slug not in (hook.projects or readable), slug))
    return readable[slugs[0]] if slugs else None


def _append_suspension_event(
    session: Session, hook: Callback, project: CachedProject, reason: str, now: datetime
) -> None:
    envelope = {
        "project": project.slug,
        "type": SUSPENDED_EVENT_TYPE,
        "priority": 0,
        "correlation_id": None,
        "causation_id": None,
        "hops": 0,
        "reply_to": None,
        "ordering_key": None,
        "producer": SERVER_PRODUCER,
        "created_at": format_timestamp(now),
        "corrects": None,
        "traceparent": None,
    }
    payload = {
        "type": SUSPENDED_EVENT_TYPE,
        "callback_id": hook.public_id,
        "mode": hook.mode,
        "reason": reason,
        "at": format_timestamp(now),
    }
    body = orjson.dumps(payload)
    event = build_server_event(session, hook.agent_id, project.id, envelope, body, now)
    append_before_commit(session, event)
