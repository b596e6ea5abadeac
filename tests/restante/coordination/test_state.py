"""Tests for the state snapshot that an agent reads at startup or after a 410 response."""

from __future__ import annotations

import pytest

from restante.coordination import memory_changes
from restante.errors import CursorGone, InsufficientScope, PageTokenInvalid
from restante.permissions.scopes import ScopeAction
from tests.restante.coordination.memory_helpers import (
    delete,
    entry_tuples,
    make_memory_agent,
    make_memory_service,
    put,
    since,
    state,
)
from tests.support.factories import AgentInbox, Tenant, pass_time, set_rules


def test_new_agent_has_empty_state(inbox: AgentInbox) -> None:
    first = state(inbox)
    assert (first.cursor, first.memory_revision, first.claimable) == (0, 0, 0)
    assert (first.assignments, first.memory, first.next_page_token) == ([], [], None)
    assert first.epoch == inbox.inbox_row().epoch.hex()


def test_state_returns_cursor_revision_and_memory(inbox: AgentInbox, tenant: Tenant) -> None:
    for _ in range(3):
        inbox.publish()
    inbox.ack(inbox.take_one())
    put(inbox, "a", 1)
    put(inbox, "b", 2, by=make_memory_service(tenant))
    put(inbox, "gone")
    delete(inbox, "gone")
    put(inbox, "c", 3, project="q")
    first = state(inbox)
    assert (first.cursor, first.memory_revision, first.claimable) == (4, 5, 3)
    assert entry_tuples(first.memory) == [("a", b"1", 1), ("b", b"2", 2), ("c", b"3", 5)]
    # unsettled events at or below the cursor are got by claim
    assert len(inbox.take(limit=10)) == 3
    assert inbox.page(after_cursor=first.cursor).events == []


def test_state_includes_only_readable_projects(inbox: AgentInbox, tenant: Tenant) -> None:
    inbox.publish()
    put(inbox, "a")
    put(inbox, "b", project="q")
    narrow = state(inbox.only("q"))
    assert [entry.key for entry in narrow.memory] == ["b"]
    assert (narrow.cursor, narrow.claimable, narrow.memory_revision) == (1, 0, 2)
    with pytest.raises(InsufficientScope):
        state(tenant.agent(verbs=[ScopeAction.CLAIM, ScopeAction.MEMORY]))


def test_paused_agent_has_no_claimable_events(inbox: AgentInbox) -> None:
    inbox.publish()
    inbox.set_limits(paused=True)
    assert state(inbox).claimable == 0


def test_later_pages_keep_the_cursor_of_the_first_page(inbox: AgentInbox) -> None:
    for number in range(5):
        put(inbox, f"k{number}", number)
    first = state(inbox, limit=2)
    assert first.next_page_token is not None
    inbox.publish()
    put(inbox, "k0", "again")
    put(inbox, "k4", "again")
    delete(inbox, "k3")
    view, page = {e.key: e for e in first.memory}, first
    while page.next_page_token is not None:
        page = state(inbox, page.next_page_token, limit=2)
        assert (page.cursor, page.memory_revision) == (first.cursor, first.memory_revision)
        assert (page.epoch, page.claimable, page.assignments) == (first.epoch, 0, None)
        view |= {
            e.key: e for e in page.memory if e.version > getattr(view.get(e.key), "version", 0)
        }
    for entry in since(inbox, first.memory_revision).entries:
        view[entry.key] = entry
    live = {key: entry.value for key, entry in view.items() if entry.value is not None}
    assert live == {"k0": b'"again"', "k1": b"1", "k2": b"2", "k4": b'"again"'}


def test_page_token_is_bound_to_its_agent(inbox: AgentInbox, tenant: Tenant) -> None:
    for number in range(3):
        put(inbox, f"k{number}")
    token = state(inbox, limit=1).next_page_token
    assert token is not None
    for other, used in (
        (make_memory_agent(tenant), token),
        (inbox, token[:-2] + "AA"),
        (inbox, "nonsense"),
    ):
        with pytest.raises(PageTokenInvalid):
            state(other, used)


def test_agent_resumes_from_state_after_cursor_gone(inbox: AgentInbox) -> None:
    set_rules(inbox.database, retention_seconds=60)
    inbox.publish()
    inbox.ack(inbox.take_one())
    put(inbox, "a")
    put(inbox, "b")
    delete(inbox, "a")
    pass_time(inbox.database, 61)
    inbox.retain()
    with pytest.raises(CursorGone):
        inbox.page(after_cursor=0)
    first = state(inbox)
    assert [entry.key for entry in first.memory] == ["b"]
    assert inbox.page(after_cursor=first.cursor, epoch=first.epoch).events == []
    assert since(inbox, first.memory_revision).entries == []


def test_pagination_continues_past_tombstones(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(memory_changes, "PAGE_EXAMINED", 3)
    for number in range(5):
        put(inbox, f"k{number}")
        delete(inbox, f"k{number}")
    put(inbox, "live")
    first = state(inbox)
    assert first.memory == []
    assert first.next_page_token is not None
    assert [e.key for e in state(inbox, first.next_page_token).memory] == ["live"]
