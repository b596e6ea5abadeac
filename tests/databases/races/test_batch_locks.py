"""A batch locks only its own rows, also in tables so small that a scan would be cheaper.

Both transactions stay open, so one that waits for the other fails the test.
"""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from restante.inbox.leasing.settle import Ack, Renew, Settlement, settle_many
from restante.inbox.publishing.publish import publish
from tests.databases.races.players import Player
from tests.databases.races.verbs import Work, scavenging
from tests.support.factories import AgentInbox, Tenant

pytestmark = [pytest.mark.servers_only, pytest.mark.all_databases]


def publishing_keys(inbox: AgentInbox, count: int, *fields: str) -> Work:
    events = [inbox.publication(**dict.fromkeys(fields, f"key-{n}")) for n in range(count)]
    return lambda session: publish(session, inbox.tenant.service, events)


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
