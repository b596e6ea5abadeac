"""Tests for the recipient reachability that a publish reports."""

from __future__ import annotations

from restante.egress.errors import FailureCause
from restante.inbox.publishing.reachability import COUNT_CAP, ReachabilityCache, get_reachability
from restante.webhooks.callbacks import CallbackTransition
from testkit.factories import Mailbox, make_tenant
from tests.restante.webhooks.fakes import VERBS, Hooks
from tests.support.databases import TestDatabase


def pending(cache: ReachabilityCache, mail: Mailbox, head: int = 0) -> int:
    result = mail.run(lambda session: cache.get(session, {mail.id: head}))
    number: int = result[mail.id]["pending"]
    return number


def test_pending_count_excludes_settled_events(mail: Mailbox) -> None:
    cache = ReachabilityCache()
    mail.publish()
    assert pending(cache, mail) == 1
    mail.ack(mail.take_one())
    mail.publish()
    assert pending(cache, mail) == 1
    mail.publish(delay_seconds=60)
    assert pending(cache, mail, 0) == 1


def test_frequent_lookups_use_the_cached_count(mail: Mailbox) -> None:
    now = 0.0
    cache = ReachabilityCache(clock=lambda: now)
    for number in range(1, 6):
        mail.publish()
        assert pending(cache, mail) == number
    mail.ack(mail.take_one())
    assert pending(cache, mail, 8) == 8
    now = 1.5
    assert pending(cache, mail, 5) == 4


def test_long_backlog_is_estimated_between_counts(
    mail: Mailbox,
) -> None:
    now = 0.0
    cache = ReachabilityCache(clock=lambda: now)
    mail.publish_many([mail.publication() for _ in range(100)])
    assert pending(cache, mail, 100) == 100
    mail.ack(mail.take_one())
    assert pending(cache, mail, 130) == 130
    assert pending(cache, mail, 0) == pending(cache, mail, 7) == 130
    result = mail.run(lambda session: cache.get(session, {mail.id: COUNT_CAP + 1}))[mail.id]
    assert (result["pending"], result["capped"]) == (COUNT_CAP, True)
    now = 1.5
    assert pending(cache, mail, 100) == 99


def test_mode_is_callback_only_while_the_callback_is_healthy(
    database: TestDatabase,
) -> None:
    hooks, mail = Hooks(database), make_tenant(database).agent(verbs=VERBS)

    def mode() -> str:
        result: str = mail.run(lambda session: get_reachability(session, mail.id))["mode"]
        return result

    assert mode() == "away"
    one = hooks.active(mail)
    assert mode() == "callback"
    hooks.receiver.failing = FailureCause.CONNECT
    mail.publish()
    hooks.pass_once()
    assert mode() == "away"
    hooks.decide(one, CallbackTransition.SUSPEND)
    hooks.decide(one, CallbackTransition.RESUME)
    assert mode() == "callback"
    hooks.decide(one, CallbackTransition.SUSPEND)
    assert mode() == "away"
