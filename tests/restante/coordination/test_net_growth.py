"""Test that the quotas on events and bytes refuse a request only for its net growth."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest

from restante.accounts.quotas.limits import Quota
from restante.accounts.quotas.manage import load_report, set_limits
from restante.audit.entries import IN_PROCESS
from restante.coordination.memory import write_one
from restante.coordination.posts import add_post
from restante.coordination.rooms import create_room
from restante.coordination.turn import Turn, take_turn
from restante.errors import InboxFull, QuotaExceeded, TurnConflict
from restante.inbox.leasing.settle import Ack, Reject, Release
from restante.lifecycle import State
from restante.reporting.stats.usage import UsageMeter
from testkit.factories import AgentInbox, Tenant
from tests.restante.coordination.memory_helpers import key_write, make_memory_agent, run_turn

both_quotas = pytest.mark.parametrize("quota", [Quota.PENDING_EVENTS, Quota.STORED_BYTES])


@pytest.fixture
def inbox(tenant: Tenant) -> AgentInbox:
    """An agent with three pending events of 100 bytes each."""
    inbox = make_memory_agent(tenant)
    inbox.publish_many(inbox.publication(payload=payload_of(100)) for _ in range(3))
    return inbox


def payload_of(size: int) -> bytes:
    return b'{"a":"' + b"x" * (size - 8) + b'"}'


def measure(inbox: AgentInbox, quota: Quota) -> int:
    UsageMeter(inbox.database).measure()
    return inbox.run(lambda session: load_report(session, inbox.tenant.id)).usage[quota]


def leave_room(inbox: AgentInbox, quota: Quota, room: int) -> None:
    limits = {quota: measure(inbox, quota) + room}
    inbox.run(lambda session: set_limits(session, inbox.tenant.id, limits, IN_PROCESS))


def claim_for_ack(inbox: AgentInbox) -> Ack:
    (event,) = inbox.take(limit=1)
    return Ack(event.id, event.generation)


@both_quotas
def test_turn_over_a_quota_may_add_only_what_its_acks_free(inbox: AgentInbox, quota: Quota) -> None:
    leave_room(inbox, quota, -2)
    before = measure(inbox, quota)
    ack, reply = claim_for_ack(inbox), inbox.publication(payload=payload_of(100))
    with pytest.raises(QuotaExceeded):
        run_turn(inbox, ack=[ack], publish=[reply, reply])
    assert inbox.state(ack.event_id) is State.CLAIMED
    run_turn(inbox, ack=[ack], publish=[reply])
    assert measure(inbox, quota) == before


@both_quotas
def test_releases_and_rejects_free_nothing(inbox: AgentInbox, quota: Quota) -> None:
    leave_room(inbox, quota, 0)
    first, second = inbox.take(limit=2)
    with pytest.raises(QuotaExceeded):
        run_turn(
            inbox,
            release=[Release(first.id, first.generation)],
            reject=[Reject(second.id, second.generation, "invalid")],
            publish=[inbox.publication()],
        )


def test_repeated_ack_is_a_conflict_and_frees_nothing(inbox: AgentInbox) -> None:
    leave_room(inbox, Quota.STORED_BYTES, -2)
    ack = claim_for_ack(inbox)._replace(result=payload_of(500))
    run_turn(inbox, ack=[ack])
    with pytest.raises(TurnConflict):
        run_turn(inbox, ack=[ack], memory=[key_write(inbox, "key")])


@pytest.mark.parametrize("room", [0, 200])
def test_memory_and_events_of_a_turn_share_the_room(inbox: AgentInbox, room: int) -> None:
    leave_room(inbox, Quota.STORED_BYTES, room)
    half = (100 + room) // 2
    parts = {"ack": [claim_for_ack(inbox)], "memory": [key_write(inbox, "key", "x" * (half - 2))]}
    with pytest.raises(QuotaExceeded):
        run_turn(inbox, **parts, publish=[inbox.publication(payload=payload_of(half + 1))])
    run_turn(inbox, **parts, publish=[inbox.publication(payload=payload_of(half))])


def test_smaller_memory_makes_room_for_events(inbox: AgentInbox) -> None:
    run_turn(inbox, memory=[key_write(inbox, key, "x" * 200) for key in "ab"])
    leave_room(inbox, Quota.STORED_BYTES, -2)
    run_turn(inbox, memory=[key_write(inbox, "a", None)], publish=[inbox.publication()])
    smaller = key_write(inbox, "b")
    inbox.run(lambda session: write_one(session, inbox.agent, inbox.id, smaller, notify=True))


def test_ack_frees_no_bytes_if_the_project_keeps_payloads(inbox: AgentInbox) -> None:
    leave_room(inbox, Quota.STORED_BYTES, 0)
    keeping = replace(inbox.tenant.projects["p"], keep_payload_seconds=60)
    agent = replace(inbox.agent, projects={"p": keeping})
    turn = Turn(ack=[claim_for_ack(inbox)], publish=[inbox.publication()])
    with pytest.raises(QuotaExceeded):
        inbox.run(lambda session: take_turn(session, agent, turn))


@pytest.mark.parametrize("delay", [0, 60])
def test_superseding_a_waiting_event_adds_no_pending_event(inbox: AgentInbox, delay: int) -> None:
    inbox.publish(supersedes_key="price", delay_seconds=delay)
    leave_room(inbox, Quota.PENDING_EVENTS, 0)
    inbox.publish_many(inbox.publication(supersedes_key="price") for _ in range(2))
    assert measure(inbox, Quota.PENDING_EVENTS) == 4
    with pytest.raises(QuotaExceeded):
        run_turn(inbox, publish=[inbox.publication(supersedes_key="other")])
    inbox.take(limit=4)
    with pytest.raises(QuotaExceeded):
        inbox.publish(supersedes_key="price")


def test_max_pending_gives_room_for_the_claim_and_not_again_for_the_ack(inbox: AgentInbox) -> None:
    inbox.set_limits(max_pending=3)
    ack = claim_for_ack(inbox)
    with pytest.raises(InboxFull):
        run_turn(inbox, ack=[ack], publish=[inbox.publication(), inbox.publication()])
    run_turn(inbox, ack=[ack], publish=[inbox.publication()])


def test_room_post_needs_room_for_itself_and_its_events(inbox: AgentInbox, tenant: Tenant) -> None:
    members = [inbox.id, tenant.agent().id]
    room = inbox.run(lambda s: create_room(s, inbox.agent, project="p", name="r", members=members))
    post = partial(add_post, author=inbox.agent, room_id=room, content=b"1234", max_bytes=999)
    before = measure(inbox, Quota.STORED_BYTES)
    inbox.run(post)
    size = measure(inbox, Quota.STORED_BYTES) - before
    leave_room(inbox, Quota.STORED_BYTES, size - 1)
    with pytest.raises(QuotaExceeded):
        inbox.run(post)
    leave_room(inbox, Quota.STORED_BYTES, size)
    inbox.run(post)
