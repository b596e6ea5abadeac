"""Test the guards of asking. tests/blueprints/agents/test_ask.py has the rest."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from restante.errors import StaleClaim
from restante.inbox.events import failures
from restante.inbox.leasing.ask import ask_and_wait
from restante.inbox.leasing.settle import Ack, Release
from restante.inbox.state import timers
from restante.lifecycle import State
from restante.storage.clock import database_now
from tests.databases.races.verbs import asking
from tests.support.factories import AgentInbox, pass_time, set_rules


def test_only_the_answer_ends_the_wait_and_its_time_is_kept(inbox: AgentInbox) -> None:
    event_id, expert = inbox.publish().event_id, inbox.tenant.agent()
    question_id = inbox.run(asking(inbox, inbox.take_one(), expert))
    pass_time(inbox.database, days=1)
    assert inbox.run(lambda s: timers.end_retry_delays(s, [event_id])) == 0
    assert (inbox.state(event_id), inbox.row(event_id).attempts) == (State.DELAYED, 0)
    answered_at = inbox.run(database_now)
    expert.ack(expert.take_one())
    assert inbox.state(event_id) is State.CLAIMABLE
    assert inbox.row(event_id).waiting_since >= answered_at
    inbox.release(inbox.take_one())
    assert inbox.row(event_id).question_id == question_id


def test_only_a_repeat_of_the_ask_gets_its_question(inbox: AgentInbox) -> None:
    inbox.publish()
    event, expert = inbox.take_one(), inbox.tenant.agent()
    assert inbox.run(asking(inbox, event, expert)) == inbox.run(asking(inbox, event, expert))
    question = expert.publication()
    for other in (Ack(event.id, 1), Release(event.id, 1), Release(event.id, 2, ask=question)):
        assert isinstance(inbox.settle(other)[0], StaleClaim)
    with pytest.raises(StaleClaim):
        inbox.run(
            lambda s: ask_and_wait(s, inbox.agent, Release(event.id, 1, ask=question), replay=False)
        )


@pytest.mark.parametrize("cause", ["questions", "released"])
def test_questions_and_releases_have_separate_limits(inbox: AgentInbox, cause: str) -> None:
    set_rules(inbox.database, max_releases=1)
    event_id, expert = inbox.publish().event_id, inbox.tenant.agent()
    with patch("restante.lifecycle.MAX_ASKS", 1):
        inbox.run(asking(inbox, inbox.take_one(), expert))
        expert.ack(expert.take_one())
        assert inbox.release(inbox.take_one())["status"] == "pending"
        if cause == "questions":
            inbox.run(asking(inbox, inbox.take_one(), expert))
        else:
            inbox.release(inbox.take_one())
    assert inbox.state(event_id) is State.QUARANTINED
    assert cause in inbox.run(lambda s: failures.load_last_failure(s, event_id)).error["message"]
