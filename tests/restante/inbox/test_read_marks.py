"""Read marks in the database: several processes, escalation, the archive and pruning."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import func, select

from restante.errors import Overloaded
from restante.inbox.publishing.receipts import get_receipt
from restante.inbox.read_marks import ReadBuffer, prune_marks, write_marks
from restante.storage.tables.inbox import read_mark
from testkit.factories import AgentInbox, Tenant, pass_time
from tests.races.players import Player
from tests.restante.inbox.test_escalation import load_escalations, run_escalations, set_policy
from tests.support.jobs import make_job


def read_at(inbox: AgentInbox, event_id: bytes) -> Any:
    return inbox.run(lambda s: get_receipt(s, inbox.tenant.service, event_id))["read_at"]


def stored(inbox: AgentInbox) -> int:
    query = select(func.count()).select_from(read_mark)
    return inbox.run(lambda s: s.execute(query).scalar_one())


def test_reading_one_project_does_not_silence_the_escalation_of_another(
    tenant: Tenant, inbox: AgentInbox
) -> None:
    for slug in "pq":
        set_policy(tenant, None, slug=slug)
    unread = inbox.publish(project="q")
    inbox.publish(project="p")
    inbox.mark_read("p")
    pass_time(inbox.database, 61)
    run_escalations(tenant)
    assert [row.event_id for row in load_escalations(tenant)] == [unread.event_id]


def test_late_mark_of_another_process_does_not_move_read_at(inbox: AgentInbox) -> None:
    event = inbox.publish().event_id
    late = inbox.page().marks
    inbox.publish()
    inbox.mark_read()
    first = read_at(inbox, event)
    inbox.run(lambda s: write_marks(s, {inbox.id: late}))
    assert first is not None
    assert read_at(inbox, event) == first


@pytest.mark.servers_only
def test_concurrent_writers_do_not_store_overlapping_marks(inbox: AgentInbox) -> None:
    inbox.publish()
    shorter = inbox.page("p").marks
    inbox.publish()
    longer = inbox.page("p").marks
    first = Player(inbox.database, lambda s: write_marks(s, {inbox.id: longer}), holding=True)
    second = Player(inbox.database, lambda s: write_marks(s, {inbox.id: shorter}))
    second.wait_until_blocked()
    first.commit()
    second.answer()
    assert stored(inbox) == 1


def test_marks_survive_a_failed_write(inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise Overloaded

    event = inbox.publish().event_id
    buffer = ReadBuffer()
    buffer.add(inbox.id, inbox.page().marks)
    worker = make_job("read_marks", inbox.database, read_marks=buffer)
    with monkeypatch.context() as patch:
        patch.setattr("restante_server.jobs.passes.write_marks", fail)
        with pytest.raises(Overloaded):
            worker.run_once()
    worker.run_once()
    assert read_at(inbox, event) is not None


def test_read_at_survives_archiving_and_pruning(inbox: AgentInbox) -> None:
    quarantined = inbox.publish().event_id
    inbox.mark_read("p")
    inbox.reject(inbox.take_one())
    unread, archived = (inbox.publish(project=p).event_id for p in "qp")
    inbox.mark_read("p")
    events = (quarantined, archived, unread)
    before = [read_at(inbox, event) for event in events]
    assert [at is not None for at in before] == [True, True, False]
    pass_time(inbox.database, days=31)
    assert inbox.retain() == 2
    assert [inbox.run(prune_marks) for _ in range(2)] == [2, 0]
    assert stored(inbox) == 1
    inbox.publish(project="q")
    inbox.mark_read()
    assert [read_at(inbox, event) for event in events] == before
    inbox.discard(quarantined)
    pass_time(inbox.database, days=31)
    inbox.retain()
    inbox.run(prune_marks)
    assert stored(inbox) == 0
    assert [read_at(inbox, event) for event in events] == before
