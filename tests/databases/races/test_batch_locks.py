"""A batch locks only its own rows, also in tables so small that a scan would be cheaper.

Both transactions stay open, so one that waits for the other fails the test.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from restante.inbox.events.publication import Publication
from restante.inbox.leasing.settle import Ack, Renew, Settlement, settle_many
from restante.inbox.publishing import library
from restante.inbox.publishing.publish import publish
from tests.databases.races.players import Player
from tests.databases.races.verbs import Work, scavenging
from tests.support.factories import AgentInbox, Tenant

pytestmark = [pytest.mark.servers_only, pytest.mark.all_databases]
FULL_BATCH = 1_000
"""By default, MariaDB turns an IN list of this many values into a join."""
_OPTIMIZER_SETTINGS = text("SHOW SESSION VARIABLES LIKE 'in_predicate%'")


def publishing_keys(inbox: AgentInbox, count: int, *fields: str) -> Work:
    events = [inbox.publication(**dict.fromkeys(fields, f"key-{n}")) for n in range(count)]
    return lambda session: publish(session, inbox.tenant.service, events)


@contextmanager
def publishing_in_application(inbox: AgentInbox, events: list[Publication]) -> Iterator[Session]:
    """Publish on an application's own connection, and keep its transaction open."""
    engine = create_engine(inbox.database.url, isolation_level="READ COMMITTED")
    with Session(engine) as session:
        session.execute(text("SET innodb_lock_wait_timeout = 1"))
        settings = session.execute(_OPTIMIZER_SETTINGS).all()
        library.publish(session, inbox.tenant.service, events)
        assert session.execute(_OPTIMIZER_SETTINGS).all() == settings
        yield session
    engine.dispose()


def settling(inbox: AgentInbox, settlements: Sequence[Settlement]) -> Work:
    return lambda session: settle_many(session, inbox.agent, settlements)


def run_side_by_side(inbox: AgentInbox, works: Sequence[Work]) -> None:
    players = [Player(inbox.database, work, holding=True) for work in works]
    for player in players:
        player.commit()
    assert [player.tries for player in players] == [1] * len(works)


@pytest.mark.parametrize("existing", [1, 40])
def test_publishers_to_different_inboxes_do_not_wait(tenant: Tenant, existing: int) -> None:
    fields = ("ordering_key", "supersedes_key")
    inboxes = [tenant.agent() for _ in range(3)]
    for inbox in inboxes:
        inbox.run(publishing_keys(inbox, existing, *fields))
    run_side_by_side(inboxes[0], [publishing_keys(inbox, 40, *fields) for inbox in inboxes])
    assert [len(inbox.take(limit=100)) for inbox in inboxes] == [40] * 3


@pytest.mark.parametrize("fields", [{}, {"delay_seconds": 600}], ids=["pending", "scheduled"])
@pytest.mark.parametrize("in_application", [False, True], ids=["server", "application"])
def test_superseding_a_full_batch_does_not_wait(
    tenant: Tenant, fields: dict[str, Any], *, in_application: bool
) -> None:
    inbox, other = tenant.agent(), tenant.agent()
    events = [inbox.publication(supersedes_key=f"key-{n}", **fields) for n in range(FULL_BATCH)]
    inbox.publish_many(events)
    with publishing_in_application(other, [other.publication(**fields)]):
        if in_application:
            with publishing_in_application(inbox, events) as application:
                application.commit()
        else:
            run_side_by_side(inbox, [lambda session: publish(session, tenant.service, events)])


def test_settling_a_full_batch_does_not_wait(tenant: Tenant) -> None:
    inbox, other = tenant.agent(), tenant.agent()
    inbox.run(publishing_keys(inbox, FULL_BATCH))
    acks = [Ack(event.id, event.generation) for event in inbox.take(limit=FULL_BATCH)]
    assert len(acks) == FULL_BATCH
    with publishing_in_application(other, [other.publication()]):
        run_side_by_side(inbox, [settling(inbox, acks)])


@pytest.mark.parametrize("order", [1, -1], ids=["batch first", "batch last"])
@pytest.mark.parametrize("successors", [0, 20, 40])
def test_settlers_of_different_keys_do_not_wait(
    inbox: AgentInbox, successors: int, order: int
) -> None:
    for count in (40, successors):
        inbox.run(publishing_keys(inbox, count, "ordering_key"))
    *events, last = inbox.take(limit=40)
    acks = [Ack(event.id, event.generation, b"%d" % n) for n, event in enumerate(events)]
    parts: list[Sequence[Settlement]] = [acks[1:], acks[:1], [Renew(last.id, last.generation)]]
    run_side_by_side(inbox, [settling(inbox, part) for part in parts[::order]])
    # An ack that had found its key locked would have left the next event to a timer.
    assert not inbox.run(scavenging(inbox))
    assert len(inbox.take(limit=100)) == min(successors, len(acks))
