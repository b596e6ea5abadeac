from __future__ import annotations

import pytest

from restante.errors import CursorGone, InsufficientScope, ValidationFailed
from restante.inbox.leasing.cursor_commit import commit_through, complete_unclaimed
from restante.lifecycle import State
from restante.permissions.scopes import ScopeAction
from tests.restante.snapshot import only_changing, unchanged
from tests.support.factories import AgentInbox, Tenant, pass_time


def commit(inbox: AgentInbox, through: int, epoch: str | None = None) -> tuple[int, bool]:
    return inbox.run(lambda session: commit_through(session, inbox.agent, through, epoch))


def test_commit_completes_only_events_never_claimed(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    released = inbox.publish().event_id
    inbox.release(inbox.take_one("p"))
    failed = inbox.publish().event_id
    inbox.fail(inbox.take("p")[-1])
    fine = [inbox.publish(expires_in_seconds=e).event_id for e in (None, 50_000)]
    assignment = inbox.publish(type="work_assignment").event_id
    expired = inbox.publish(expires_in_seconds=5).event_id
    scheduled = inbox.publish(delay_seconds=500).event_id
    beyond = inbox.publish().event_id
    pass_time(inbox.database, 100)
    through = inbox.row(expired).sequence_number
    narrow = inbox.only("p")
    with only_changing(inbox.database, released, *fine, expired):
        assert commit(narrow, through) == (2, False)
    assert {inbox.state(e) for e in fine} == {State.COMPLETED}
    assert inbox.state(expired) is State.EXPIRED
    for event in (failed, assignment, beyond):
        assert inbox.state(event) is State.CLAIMABLE
    assert inbox.state(scheduled) is State.SCHEDULED
    assert inbox.read(fine[0])["payload"] is None
    with unchanged(inbox.database):
        assert commit(narrow, through) == (0, False)


def test_commit_completes_events_waiting_on_an_ordering_key(inbox: AgentInbox) -> None:
    ids = [inbox.publish(ordering_key="k").event_id for _ in range(4)]
    assert commit(inbox, 3) == (3, False)
    assert [inbox.state(e) for e in ids] == [6, 6, 6, 1]
    assert inbox.take_one().json["ordering_sequence"] == 4


def test_commit_skips_a_claimed_head(inbox: AgentInbox) -> None:
    ids = [inbox.publish(ordering_key="k").event_id for _ in range(3)]
    head = inbox.take_one()
    assert commit(inbox, 2) == (1, False)
    assert [inbox.state(e) for e in ids] == [4, 6, 2]
    inbox.ack(head)
    assert inbox.take_one().id == ids[2]


def test_commit_completes_at_most_1000_events_in_order(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication(project="pq"[i % 2], priority=i % 3) for i in range(1000))
    inbox.publish_many(inbox.publication() for _ in range(5))
    assert commit(inbox, 1005) == (1000, True)
    rest = inbox.page(limit=10, open_only=True)
    assert (len(rest.events), rest.next_cursor) == (5, 1005)
    assert commit(inbox, 1005) == (5, False)


def test_commit_beyond_head_is_rejected(inbox: AgentInbox) -> None:
    inbox.publish()
    with unchanged(inbox.database), pytest.raises(ValidationFailed) as refused:
        commit(inbox, 2)
    assert refused.value.members["errors"][0]["pointer"] == "/through_cursor"


def test_commit_with_wrong_epoch_raises_cursor_gone(inbox: AgentInbox) -> None:
    inbox.publish()
    with unchanged(inbox.database), pytest.raises(CursorGone):
        commit(inbox, 1, "0" * 32)
    assert commit(inbox, 1, inbox.inbox_row().epoch.hex()) == (1, False)


def test_commit_is_limited_to_projects_with_claim_scope(tenant: Tenant) -> None:
    reader = tenant.agent("p", verbs=[ScopeAction.READ])
    with pytest.raises(InsufficientScope):
        commit(reader, 0)
    inbox = tenant.agent()
    other = inbox.publish(project="q").event_id
    inbox.publish()
    assert commit(inbox.only("p"), 2) == (1, False)
    assert inbox.state(other) is State.CLAIMABLE


def test_assignment_is_not_completed_even_as_a_candidate(inbox: AgentInbox) -> None:
    row = inbox.row(inbox.publish(type="work_assignment").event_id)
    assert inbox.run(lambda session: complete_unclaimed(session, inbox.agent, [row])) == 0
