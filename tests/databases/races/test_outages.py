"""Reports of an outage race with each other and with settlements."""

from __future__ import annotations

import pytest
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.inbox.leasing.settle import Release, Renew, settle_one
from restante.inbox.state import outages
from restante.models.inbox import InboxOutage
from restante.storage.transaction import is_retry
from tests.databases.races.players import Player, stop_before
from tests.support.factories import AgentInbox, Event

pytestmark = pytest.mark.servers_only


def report(event: Event, reason: str) -> Release:
    return Release(event.id, event.generation, outage=reason)


def test_concurrent_first_reports_both_succeed(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox.publish_many([inbox.publication()] * 2)
    first, second = inbox.take(limit=2)
    with stop_before(monkeypatch, outages, "insert") as stop:
        late = Player(inbox.database, lambda s: settle_one(s, inbox.agent, report(first, "late")))
        stop.wait_until_reached()
        inbox.order(report(second, "early"))
    assert late.answer()["status"] == "pending"
    assert inbox.run(lambda s: s.scalars(select(InboxOutage.reason)).all()) == ["late"]


def test_settling_does_not_lock_the_outage(inbox: AgentInbox) -> None:
    inbox.publish()
    inbox.order(report(inbox.take_one(), "down"))
    event = inbox.take_one()

    def renew(session: Session) -> None:
        assert not is_retry(session)
        settle_one(session, inbox.agent, Renew(event.id, event.generation))

    with inbox.database.engine.begin() as connection:
        connection.execute(select(InboxOutage.__table__).with_for_update()).one()
        inbox.run(renew)
