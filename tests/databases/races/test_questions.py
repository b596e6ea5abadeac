"""An answer races with another answer, with a cancellation and with the question's expiry."""

from __future__ import annotations

from datetime import timedelta
from functools import partial

import pytest

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.errors import EventFinal
from restante.inbox.state.cancel import withdraw
from restante.lifecycle import State
from restante.members.accounts import create_member
from restante.models.members import Member, Role
from restante.questions.answerers import set_answerers
from restante.questions.answering import QuestionClosed, Reply, answer_question
from restante.questions.payload import Decision
from restante.storage.clock import database_now
from tests.databases.races.players import Player, at_once
from tests.databases.races.verbs import Work
from tests.support.factories import AgentInbox, Tenant

pytestmark = pytest.mark.servers_only


@pytest.fixture
def people(tenant: Tenant, inbox: AgentInbox) -> list[Member]:
    """Two members who answer the inbox of `mail`."""
    emails, run = ["ops@example.com", "lead@example.com"], inbox.database.run
    invite = partial(create_member, tenant_id=tenant.id, role=Role.OPERATOR)
    invited = [run(partial(invite, email=email)) for email in emails]
    admin = AdminCaller(tenant.id, IN_PROCESS, role=Role.TENANT_ADMIN, sudo=True)
    run(lambda session: set_answerers(session, admin, inbox.agent.public_id, emails))
    return invited


def accepting(person: Member, event_id: bytes) -> Work:
    reply = Reply(Decision.ACCEPT)
    return lambda session: answer_question(session, person, IN_PROCESS, event_id, reply)


@pytest.mark.parametrize("key", [None, "order"])
def test_only_one_of_two_simultaneous_answers_counts(
    tenant: Tenant, inbox: AgentInbox, people: list[Member], key: str | None
) -> None:
    asker = tenant.agent()
    for _ in range(5):
        event_id = inbox.publish(
            producer=asker.agent, report=frozenset({"completed"}), ordering_key=key
        ).event_id
        outcomes = at_once(inbox.database, [accepting(person, event_id) for person in people])
        winner = outcomes.index(None)
        assert isinstance(outcomes[1 - winner], QuestionClosed)
        (report,) = asker.take()
        assert report.json["payload"]["answered_by"]["id"] == people[winner].public_id


def test_second_answer_waits_for_the_first(inbox: AgentInbox, people: list[Member]) -> None:
    event_id = inbox.publish().event_id
    first = Player(inbox.database, accepting(people[0], event_id), holding=True)
    second = Player(inbox.database, accepting(people[1], event_id))
    second.wait_until_blocked()
    first.commit()
    with pytest.raises(QuestionClosed):
        second.answer()


@pytest.mark.parametrize("answers_first", [True, False])
def test_answer_and_cancellation_exclude_each_other(
    inbox: AgentInbox, people: list[Member], *, answers_first: bool
) -> None:
    event_id = inbox.publish().event_id
    works: list[Work] = [
        partial(withdraw, event_id=event_id, actor="asker", reason="Obsolete"),
        accepting(people[0], event_id),
    ]
    first = Player(inbox.database, works[answers_first], holding=True)
    second = Player(inbox.database, works[not answers_first])
    second.wait_until_blocked()
    first.commit()
    with pytest.raises(EventFinal if answers_first else QuestionClosed):
        second.answer()
    assert inbox.state(event_id) is (State.COMPLETED if answers_first else State.CANCELLED)


def test_question_that_expires_while_the_answer_waits_is_not_accepted(
    inbox: AgentInbox, people: list[Member]
) -> None:
    expires_at = inbox.database.run(database_now) + timedelta(seconds=60)
    event_id = inbox.publish(expires_at=expires_at).event_id
    holder = Player(inbox.database, accepting(people[0], event_id), holding=True)
    late = Player(inbox.database, accepting(people[1], event_id))
    late.wait_until_blocked()
    late.pass_time(61)
    holder.roll_back()
    with pytest.raises(QuestionClosed):
        late.answer()
