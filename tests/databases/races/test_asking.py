"""An event and its question are in two inboxes, and either can end while the other does."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

import pytest

from restante.errors import EventFinal
from restante.ids import Prefix, encode_id
from restante.inbox.state import transitions
from restante.lifecycle import State
from tests.databases.races.players import Player, at_once, stop_before
from tests.databases.races.verbs import (
    acking,
    asking,
    cancelling,
    claiming,
    claiming_answered,
    later,
    publishing,
    scavenging,
)
from tests.support.factories import AgentInbox, Event, Tenant

pytestmark = pytest.mark.servers_only

KEYS = {"ordering_key": "k", "supersedes_key": "s"}
DEADLOCK = 1213


class Pair(NamedTuple):
    asker: Event
    expert: AgentInbox
    question_id: bytes


@pytest.fixture
def pair(inbox: AgentInbox, tenant: Tenant) -> Pair:
    inbox.publish(**KEYS)
    event, expert = inbox.take_one(), tenant.agent()
    return Pair(
        event, expert, inbox.run(asking(inbox, event, expert, expires_in_seconds=30, **KEYS))
    )


def count_deadlocks(caplog: pytest.LogCaptureFixture) -> int:
    return sum(getattr(record, "code", None) == DEADLOCK for record in caplog.records)


@pytest.mark.parametrize("first_is", ["claim", "answer_to"])
def test_answered_event_goes_to_only_one_claim(
    inbox: AgentInbox, pair: Pair, first_is: str
) -> None:
    inbox.run(acking(pair.expert, pair.expert.take_one()))
    by_answer = claiming_answered(inbox, pair.question_id)
    work = claiming(inbox) if first_is == "claim" else by_answer
    first = Player(inbox.database, work, holding=True)
    second = Player(inbox.database, claiming_answered(inbox, pair.question_id))
    second.wait_until_blocked()
    assert inbox.take() == []
    assert (len(first.commit().events), second.answer().events) == (1, [])


def test_concurrent_repeat_asks_nothing(inbox: AgentInbox, tenant: Tenant) -> None:
    inbox.publish()
    ask = asking(inbox, inbox.take_one(), expert := tenant.agent())
    first, repeat = Player(inbox.database, ask, holding=True), Player(inbox.database, ask)
    repeat.wait_until_blocked()
    assert first.commit() == repeat.answer() == expert.take_one().id
    assert expert.inbox_row().head == 1


@pytest.mark.parametrize("first_is", ["ask", "end"])
@pytest.mark.parametrize("end", ["cancel", "supersede"])
def test_event_that_ends_while_it_asks_leaves_no_question(
    inbox: AgentInbox, tenant: Tenant, end: str, first_is: str
) -> None:
    inbox.publish(**KEYS)
    event, expert = inbox.take_one(), tenant.agent()
    ending = cancelling(inbox, event.id) if end == "cancel" else publishing(inbox, **KEYS)
    works = [asking(inbox, event, expert), ending][:: 1 if first_is == "ask" else -1]
    first, second = Player(inbox.database, works[0], holding=True), Player(inbox.database, works[1])
    second.wait_until_blocked()
    first.commit()
    second.answer()
    assert (inbox.state(event.id), expert.take()) == (State.CANCELLED, [])


@pytest.mark.parametrize("end", ["ack", "cancel", "expiry"])
def test_end_of_a_question_gives_way_to_the_end_of_its_asker(
    inbox: AgentInbox,
    pair: Pair,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    end: str,
) -> None:
    """Each transaction holds one of the two events, and needs the other."""
    expert = later(pair.expert, 40 if end == "expiry" else 0)
    work = {
        "ack": lambda: acking(expert, expert.take_one()),
        "cancel": lambda: cancelling(expert, pair.question_id),
        "expiry": lambda: scavenging(expert),
    }[end]()
    with stop_before(monkeypatch, transitions, "end_waits") as stop:
        ender = Player(expert.database, work)
        stop.wait_until_reached()
        canceller = Player(inbox.database, cancelling(inbox, pair.asker.id))
        canceller.wait_until_blocked()
    assert (canceller.answer(), canceller.tries) == ("cancelled", 1)
    with suppress(EventFinal):
        ender.answer()
    assert expert.state(pair.question_id) is (State.COMPLETED if end == "ack" else State.CANCELLED)
    assert (inbox.state(pair.asker.id), count_deadlocks(caplog)) == (State.CANCELLED, 0)


def test_claim_gets_the_event_only_together_with_its_answer(inbox: AgentInbox, pair: Pair) -> None:
    answerer = Player(inbox.database, acking(pair.expert, pair.expert.take_one()), holding=True)
    assert not Player(inbox.database, claiming(inbox)).answer().events
    answerer.commit()
    assert inbox.take_one().json["answer"]["event_id"] == encode_id(Prefix.EVENT, pair.question_id)


def test_two_agents_ask_and_answer_each_other_without_a_deadlock(
    tenant: Tenant, caplog: pytest.LogCaptureFixture
) -> None:
    ann, bob = agents = tenant.agent(), tenant.agent()
    for agent in agents:
        agent.publish(ordering_key="work")
    for _ in range(20):
        asks = [asking(one, one.take_one(), other, **KEYS) for one, other in (agents, (bob, ann))]
        assert all(isinstance(result, bytes) for result in at_once(tenant.database, asks))
        results = at_once(tenant.database, [acking(agent, agent.take_one()) for agent in agents])
        assert [result["status"] for result in results] == ["completed"] * 2
    assert count_deadlocks(caplog) == 0
