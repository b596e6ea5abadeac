"""Read marks in the database: several processes, escalation, the archive and pruning."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import func, select

from restante.errors import Overloaded
from restante.inbox.publishing.receipts import get_receipt
from restante.inbox.read_marks import ReadBuffer, prune_marks, write_marks
from restante.storage.tables.inbox import read_mark
from testkit.factories import Mailbox, Tenant, pass_time
from tests.races.players import Player
from tests.restante.inbox.test_escalation import load_escalations, run_escalations, set_policy
from tests.support.jobs import make_job


def read_at(mail: Mailbox, event_id: bytes) -> Any:
    return mail.run(lambda s: get_receipt(s, mail.tenant.service, event_id))["read_at"]


def stored(mail: Mailbox) -> int:
    query = select(func.count()).select_from(read_mark)
    return mail.run(lambda s: s.execute(query).scalar_one())


def test_reading_one_project_does_not_silence_the_escalation_of_another(
    tenant: Tenant, mail: Mailbox
) -> None:
    for slug in "pq":
        set_policy(tenant, None, slug=slug)
    unread = mail.publish(project="q")
    mail.publish(project="p")
    mail.mark_read("p")
    pass_time(mail.database, 61)
    run_escalations(tenant)
    assert [row.event_id for row in load_escalations(tenant)] == [unread.event_id]


def test_late_mark_of_another_process_does_not_move_read_at(mail: Mailbox) -> None:
    event = mail.publish().event_id
    late = mail.page().marks
    mail.publish()
    mail.mark_read()
    first = read_at(mail, event)
    mail.run(lambda s: write_marks(s, {mail.id: late}))
    assert first is not None
    assert read_at(mail, event) == first


@pytest.mark.servers_only
def test_concurrent_writers_do_not_store_overlapping_marks(mail: Mailbox) -> None:
    mail.publish()
    shorter = mail.page("p").marks
    mail.publish()
    longer = mail.page("p").marks
    first = Player(mail.database, lambda s: write_marks(s, {mail.id: longer}), holding=True)
    second = Player(mail.database, lambda s: write_marks(s, {mail.id: shorter}))
    second.wait_until_blocked()
    first.commit()
    second.answer()
    assert stored(mail) == 1


def test_marks_survive_a_failed_write(mail: Mailbox, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise Overloaded

    event = mail.publish().event_id
    buffer = ReadBuffer()
    buffer.add(mail.id, mail.page().marks)
    worker = make_job("read_marks", mail.database, read_marks=buffer)
    with monkeypatch.context() as patch:
        patch.setattr("restante_server.jobs.passes.write_marks", fail)
        with pytest.raises(Overloaded):
            worker.run_once()
    worker.run_once()
    assert read_at(mail, event) is not None


def test_read_at_survives_archiving_and_pruning(mail: Mailbox) -> None:
    quarantined = mail.publish().event_id
    mail.mark_read("p")
    mail.reject(mail.take_one())
    unread, archived = (mail.publish(project=p).event_id for p in "qp")
    mail.mark_read("p")
    events = (quarantined, archived, unread)
    before = [read_at(mail, event) for event in events]
    assert [at is not None for at in before] == [True, True, False]
    pass_time(mail.database, days=31)
    assert mail.retain() == 2
    assert [mail.run(prune_marks) for _ in range(2)] == [2, 0]
    assert stored(mail) == 1
    mail.publish(project="q")
    mail.mark_read()
    assert [read_at(mail, event) for event in events] == before
    mail.discard(quarantined)
    pass_time(mail.database, days=31)
    mail.retain()
    mail.run(prune_marks)
    assert stored(mail) == 0
    assert [read_at(mail, event) for event in events] == before
