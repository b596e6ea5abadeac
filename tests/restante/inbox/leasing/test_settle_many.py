from __future__ import annotations

from restante.errors import NotFound, StaleClaim
from restante.ids import new_id
from restante.inbox.events.failures import Failure
from restante.inbox.leasing.settle import Ack, Reject, Release, Renew
from restante.lifecycle import State
from tests.restante.snapshot import only_changing
from tests.support.factories import AgentInbox


def test_settlements_succeed_or_fail_independently(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    inbox.publish_many(inbox.publication() for _ in range(7))
    a, b, c, d, e, f, g = inbox.take("p")
    unknown = new_id()
    with only_changing(inbox.database, a.id, b.id, c.id, d.id, e.id):
        results = inbox.settle(
            Ack(f.id, 9),
            Renew(e.id, 1, 500),
            Ack(a.id, 1, b'{"r":1}'),
            Release(c.id, 1),
            Ack(unknown, 1),
            Reject(d.id, 1, "never"),
            Ack(events_by_state["claimed"], 2),
            Release(b.id, 1, 0, Failure("x", "y")),
            Ack(events_by_state["completed"], 1),
        )
    assert isinstance(results[0], StaleClaim)
    assert isinstance(results[4], NotFound)
    assert isinstance(results[6], StaleClaim)
    statuses = [o["status"] for o in results if isinstance(o, dict)]
    assert statuses == ["claimed", "completed", "pending", "quarantined", "pending", "completed"]
    states = [inbox.state(x.id) for x in (a, b, c, d, e, f, g)]
    assert states == [
        State.COMPLETED,
        State.CLAIMABLE,
        State.CLAIMABLE,
        State.QUARANTINED,
        State.CLAIMED,
        State.CLAIMED,
        State.CLAIMED,
    ]


def test_batch_acks_1000_events(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication() for _ in range(1000))
    taken = inbox.take(limit=1000)
    assert len(taken) == 1000
    results = inbox.settle(
        *(Ack(e.id, e.generation, b"{}" if i % 2 else None) for i, e in enumerate(taken))
    )
    assert {o["status"] for o in results} == {"completed"}
    assert len({o["completed_at"] for o in results}) == 1


def test_batch_ack_advances_every_ordering_key(inbox: AgentInbox) -> None:
    """Two keys with two events each: the heads are acked in one call, the others become heads."""
    for key in "kl":
        inbox.publish_many(inbox.publication(ordering_key=key) for _ in range(2))
    heads = inbox.take()
    assert [e.json["ordering_key"] for e in heads] == ["k", "l"]
    inbox.settle(*(Ack(e.id, e.generation) for e in reversed(heads)))
    assert [e.json["ordering_sequence"] for e in inbox.take()] == [2, 2]
