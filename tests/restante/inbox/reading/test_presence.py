"""Tests for the recipient presence that a publish reports."""

from __future__ import annotations

from restante.callbacks.callbacks import CallbackTransition
from restante.egress.errors import FailureCause
from restante.inbox.reading.presence import COUNT_CAP, PresenceCache, get_presence
from tests.restante.callbacks.fakes import VERBS, Hooks
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, make_tenant


def pending(cache: PresenceCache, inbox: AgentInbox, head: int = 0) -> int:
    result = inbox.run(lambda session: cache.get(session, {inbox.id: head}))
    number: int = result[inbox.id]["pending"]
    return number


def test_pending_count_excludes_settled_events(inbox: AgentInbox) -> None:
    cache = PresenceCache()
    inbox.publish()
    assert pending(cache, inbox) == 1
    inbox.ack(inbox.take_one())
    inbox.publish()
    assert pending(cache, inbox) == 1
    inbox.publish(delay_seconds=60)
    assert pending(cache, inbox, 0) == 1


def test_frequent_lookups_use_the_cached_count(inbox: AgentInbox) -> None:
    now = 0.0
    cache = PresenceCache(clock=lambda: now)
    for number in range(1, 6):
        inbox.publish()
        assert pending(cache, inbox) == number
    inbox.ack(inbox.take_one())
    assert pending(cache, inbox, 8) == 8
    now = 1.5
    assert pending(cache, inbox, 5) == 4


def test_long_backlog_is_estimated_between_counts(
    inbox: AgentInbox,
) -> None:
    now = 0.0
    cache = PresenceCache(clock=lambda: now)
    inbox.publish_many([inbox.publication() for _ in range(100)])
    assert pending(cache, inbox, 100) == 100
    inbox.ack(inbox.take_one())
    assert pending(cache, inbox, 130) == 130
    assert pending(cache, inbox, 0) == pending(cache, inbox, 7) == 130
    result = inbox.run(lambda session: cache.get(session, {inbox.id: COUNT_CAP + 1}))[inbox.id]
    assert (result["pending"], result["capped"]) == (COUNT_CAP, True)
    now = 1.5
    assert pending(cache, inbox, 100) == 99


def test_mode_is_callback_only_while_the_callback_is_healthy(
    database: TestDatabase,
) -> None:
    hooks, inbox = Hooks(database), make_tenant(database).agent(verbs=VERBS)

    def mode() -> str:
        result: str = inbox.run(lambda session: get_presence(session, inbox.id))["mode"]
        return result

    assert mode() == "away"
    one = hooks.active(inbox)
    assert mode() == "callback"
    hooks.receiver.failing = FailureCause.CONNECT
    inbox.publish()
    hooks.pass_once()
    assert mode() == "away"
    hooks.decide(one, CallbackTransition.SUSPEND)
    hooks.decide(one, CallbackTransition.RESUME)
    assert mode() == "callback"
    hooks.decide(one, CallbackTransition.SUSPEND)
    assert mode() == "away"
