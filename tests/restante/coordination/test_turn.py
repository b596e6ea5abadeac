"""Tests for turns, which settle events, write memory and publish atomically."""

from __future__ import annotations

from typing import Any

import pytest

from restante.coordination.memory import Precondition
from restante.coordination.turn import require_scopes
from restante.errors import (
    InboxFull,
    InsufficientScope,
    LimitReached,
    NotFound,
    RecipientRefused,
    StaleClaim,
    TurnConflict,
    VersionConflict,
)
from restante.ids import new_id
from restante.inbox.events.failures import Failure
from restante.inbox.leasing.settle import Ack, Reject, Release
from restante.lifecycle import State
from restante.permissions.scopes import ScopeAction
from tests.restante.coordination.memory_helpers import (
    get,
    key_write,
    put,
    run_turn,
    since,
    version,
)
from tests.restante.snapshot import snapshot
from tests.support.caps import lower_caps
from tests.support.factories import AgentInbox, Event, Tenant, make_tenant, pass_time

pytestmark = pytest.mark.quick


def publish_and_claim(inbox: AgentInbox, events: int = 1, **fields: Any) -> list[Event]:
    for _ in range(events):
        inbox.publish(**fields)
    return inbox.take(limit=events)


def test_turn_settles_writes_memory_and_publishes(inbox: AgentInbox, tenant: Tenant) -> None:
    other = tenant.agent()
    one, two, three = publish_and_claim(inbox, 3)
    put(inbox, "old")
    done = run_turn(
        inbox,
        ack=[Ack(one.id, one.generation, b'{"n":1}')],
        release=[Release(two.id, two.generation, 30.0, Failure("down", "no"))],
        reject=[Reject(three.id, three.generation, "nonsense")],
        memory=[key_write(inbox, "k", {"a": 1}), key_write(inbox, "old", None)],
        publish=[inbox.publication(), other.publication(recipients=(other.id, inbox.id))],
    )
    assert [
        [result["status"] for result in part] for part in (done.ack, done.release, done.reject)
    ] == [
        ["completed"],
        ["pending"],
        ["quarantined"],
    ]
    assert [(e.key, e.value, e.version) for e in done.memory] == [
        ("k", b'{"a":1}', 2),
        ("old", None, 3),
    ]
    assert [(e.recipient_id, e.sequence_number) for e in done.publish] == [
        (inbox.id, 4),
        (other.id, 1),
        (inbox.id, 5),
    ]
    assert [inbox.state(e.id) for e in (one, two, three)] == [
        State.COMPLETED,
        State.DELAYED,
        State.QUARANTINED,
    ]
    assert get(inbox, "k").value == b'{"a":1}'
    # The agent's own memory writes create no events.
    assert inbox.inbox_row().head == 5


@pytest.mark.parametrize("parts", [{}, {"memory": "k"}, {"publish": True}, {"ack": True}])
def test_every_part_is_optional(inbox: AgentInbox, parts: dict[str, Any]) -> None:
    (event,) = publish_and_claim(inbox)
    values: dict[str, Any] = {}
    if "memory" in parts:
        values["memory"] = [key_write(inbox, "k")]
    if "publish" in parts:
        values["publish"] = [inbox.publication()]
    if "ack" in parts:
        values["ack"] = [Ack(event.id, event.generation)]
    done = run_turn(inbox, **values)
    assert [len(done.ack), len(done.memory), len(done.publish)] == [
        int(name in parts) for name in ("ack", "memory", "publish")
    ]


def test_failure_of_any_part_rolls_back_the_turn(inbox: AgentInbox, tenant: Tenant) -> None:
    foreign = make_tenant(inbox.database).agent()
    one, two = publish_and_claim(inbox, 2)
    put(inbox, "k")
    good: dict[str, list[Any]] = {
        "ack": [Ack(one.id, one.generation)],
        "release": [],
        "reject": [],
        "memory": [key_write(inbox, "new"), key_write(inbox, "k", 2)],
        "publish": [inbox.publication()],
    }
    bad: list[tuple[str, Any, type[Exception]]] = [
        ("ack", Ack(two.id, two.generation + 1), StaleClaim),
        ("ack", Ack(new_id(), 1), NotFound),
        ("release", Release(two.id, two.generation - 1), StaleClaim),
        ("reject", Reject(new_id(), 1, "no"), NotFound),
        ("memory", key_write(inbox, "k2", expect=version(1)), VersionConflict),
        ("memory", key_write(inbox, "k3", expect=Precondition(present=True)), VersionConflict),
        ("publish", foreign.publication(), RecipientRefused),
        ("publish", inbox.publication(reply_to=new_id()), RecipientRefused),
    ]
    before = snapshot(inbox.database)
    for part, order, error in bad:
        parts = {**good, part: [*good[part], order]}
        with pytest.raises(TurnConflict) as conflict:
            run_turn(inbox, **parts)
        assert [(p, i, type(e)) for p, i, e in conflict.value.failures] == [
            (part, len(good[part]), error)
        ]
        assert snapshot(inbox.database) == before
    run_turn(inbox, **good)


def test_conflict_lists_all_failures_in_order(inbox: AgentInbox) -> None:
    (event,) = publish_and_claim(inbox)
    put(inbox, "k")
    with pytest.raises(TurnConflict) as conflict:
        run_turn(
            inbox,
            ack=[Ack(new_id(), 1)],
            reject=[Reject(event.id, 7, "no")],
            memory=[key_write(inbox, "x"), key_write(inbox, "k", expect=version(9))],
            publish=[inbox.publication(), inbox.publication(recipients=(new_id(),))],
        )
    values = [(part, index) for part, index, _ in conflict.value.failures]
    assert values == [("ack", 0), ("reject", 0), ("memory", 1), ("publish", 1)]


def test_expired_lease_is_a_conflict(inbox: AgentInbox) -> None:
    (event,) = publish_and_claim(inbox)
    pass_time(inbox.database, 61)
    with pytest.raises(TurnConflict) as conflict:
        run_turn(inbox, ack=[Ack(event.id, event.generation)], memory=[key_write(inbox, "k")])
    ((_, _, error),) = conflict.value.failures
    assert isinstance(error, StaleClaim)
    assert error.members["reason"] == "lease_expired"
    with pytest.raises(NotFound):
        get(inbox, "k")


def test_repeated_ack_does_not_repeat_side_effects(inbox: AgentInbox) -> None:
    """A repeated ack succeeds alone, but is stale if the turn also writes or publishes."""
    (event,) = publish_and_claim(inbox)
    ack = Ack(event.id, event.generation)
    first = run_turn(inbox, ack=[ack], publish=[inbox.publication()])
    assert run_turn(inbox, ack=[ack]).ack == first.ack
    for more in ({"publish": [inbox.publication()]}, {"memory": [key_write(inbox, "k")]}):
        with pytest.raises(TurnConflict) as conflict:
            run_turn(inbox, ack=[ack], **more)
        assert conflict.value.failures[0][2].members["reason"] == "completed"
    assert inbox.inbox_row().head == 2


def test_too_many_keys_is_a_conflict(inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch) -> None:
    lower_caps(monkeypatch, memory_keys=2)
    with pytest.raises(TurnConflict) as conflict:
        run_turn(inbox, memory=[key_write(inbox, key) for key in ("a", "b", "c", "d")])
    assert [(i, type(e)) for _, i, e in conflict.value.failures] == [
        (2, LimitReached),
        (3, LimitReached),
    ]
    assert since(inbox).entries == []


def test_full_inbox_raises_inbox_full_instead_of_conflict(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    other = tenant.agent()
    other.publish()
    other.set_limits(max_pending=1)
    (event,) = publish_and_claim(inbox)
    with pytest.raises(InboxFull):
        run_turn(inbox, ack=[Ack(event.id, event.generation)], publish=[other.publication()])
    assert inbox.state(event.id) is State.CLAIMED


def test_turn_supports_create_only_writes_and_deletes(inbox: AgentInbox) -> None:
    absent = Precondition(present=False)
    run_turn(inbox, memory=[key_write(inbox, "k", expect=absent), key_write(inbox, "never", None)])
    with pytest.raises(TurnConflict):
        run_turn(inbox, memory=[key_write(inbox, "k", expect=absent)])
    assert [(e.key, e.value) for e in since(inbox).entries] == [("k", b"1"), ("never", None)]


def test_turn_requires_the_scope_of_every_part(tenant: Tenant) -> None:
    claimer = tenant.agent("p", verbs=[ScopeAction.CLAIM]).agent
    parts = [
        ({"settles": True}, True),
        ({"memory": ["p"]}, False),
        ({"publish": ["p"]}, False),
        ({"settles": True, "publish": ["q"]}, False),
    ]
    for requested, allowed in parts:
        values = {"settles": False, "memory": [], "publish": [], **requested}
        if allowed:
            require_scopes(claimer, **values)
            continue
        with pytest.raises(InsufficientScope):
            require_scopes(claimer, **values)


def test_event_outside_the_token_projects_is_not_found(inbox: AgentInbox) -> None:
    (event,) = publish_and_claim(inbox, project="q")
    narrow = inbox.only("p")
    with pytest.raises(TurnConflict) as conflict:
        run_turn(narrow, ack=[Ack(event.id, event.generation)])
    assert isinstance(conflict.value.failures[0][2], NotFound)


def test_max_pending_gives_room_for_the_claim_and_not_again_for_the_ack(inbox: AgentInbox) -> None:
    inbox.set_limits(max_pending=1)
    inbox.publish()
    (event,) = inbox.take(limit=1)
    ack = Ack(event.id, event.generation)
    with pytest.raises(InboxFull):
        run_turn(inbox, ack=[ack], publish=[inbox.publication(), inbox.publication()])
    run_turn(inbox, ack=[ack], publish=[inbox.publication()])
