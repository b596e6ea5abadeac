from __future__ import annotations

import pytest

from restante.errors import InsufficientScope, NotFound
from restante.ids import new_id
from restante.permissions.scopes import ScopeAction
from tests.restante.snapshot import unchanged
from tests.support.factories import AgentInbox, Tenant


def test_every_state_can_be_read_by_its_id(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    with unchanged(inbox.database):
        bodies = {name: inbox.read(event) for name, event in events_by_state.items()}
    assert {name: t["status"] for name, t in bodies.items()} == {
        "archived": "completed",
        "expired": "expired",
        "completed": "completed",
        "quarantined": "quarantined",
        "delayed": "pending",
        "claimed": "claimed",
        "waiting": "pending",
        "asked": "claimed",
        "cancelled": "cancelled",
        "scheduled": "scheduled",
        "unscheduled": "cancelled",
        "pending": "pending",
    }
    without = {name for name, t in bodies.items() if t["payload"] is None}
    assert without == {"archived", "completed", "quarantined"}
    assert bodies["completed"]["result"] == {"done": True}
    assert {name for name, t in bodies.items() if t["sequence_number"] is None} == {
        "scheduled",
        "unscheduled",
    }
    members = set(bodies["pending"])
    assert all(set(t) == members for t in bodies.values())
    assert [e["kind"] for e in bodies["asked"]["timeline"]] == ["cancel_requested"]
    assert bodies["waiting"]["ordering_sequence"] == 2


def test_inaccessible_event_cannot_be_read(inbox: AgentInbox, tenant: Tenant) -> None:
    mine = inbox.publish(project="q").event_id
    other = tenant.agent()
    theirs = other.publish().event_id
    for reader, event in ((inbox.only("p"), mine), (inbox, theirs), (inbox, new_id())):
        with pytest.raises(NotFound):
            reader.read(event)
    claimer = tenant.agent("p", verbs=[ScopeAction.CLAIM])
    with pytest.raises(InsufficientScope):
        claimer.read(new_id())
