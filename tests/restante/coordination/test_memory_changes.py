"""Tests for the memory change feed: ordering, tombstones, pagination and retention."""

from __future__ import annotations

from unittest.mock import DEFAULT, Mock, patch

import pytest
from sqlalchemy import select, update

from restante.coordination import memory_changes
from restante.coordination.memory_changes import advance_oldest_revision, delete_tombstones
from restante.errors import CursorGone, InsufficientScope
from restante.models.coordination import AgentMemory, MemoryEntry
from restante.operations.restore import restore_memory
from restante.permissions.scopes import ScopeAction
from restante.storage import batches
from restante.storage.numbering import SKIP_SIZE
from tests.restante.coordination.memory_helpers import (
    delete,
    entry_tuples,
    get,
    make_memory_agent,
    prune_tombstones,
    put,
    since,
)
from tests.support.factories import AgentInbox, Tenant, pass_time, set_rules
from tests.support.jobs import make_job


def test_interrupted_restore_advances_each_revision_once(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = [put(inbox, key).version for key in "abcd"]
    monkeypatch.setattr(batches, "RANGE_ROWS", 1)
    change = Mock(side_effect=[DEFAULT, DEFAULT, KeyboardInterrupt], wraps=batches.change_rows)
    with patch.object(batches, "change_rows", change), pytest.raises(KeyboardInterrupt):
        restore_memory(inbox.database)

    restore_memory(inbox.database)

    revisions = set(inbox.run(lambda s: s.scalars(select(MemoryEntry.revision)).all()))
    assert len(revisions) == len(old)
    assert min(revisions) > max(old) + 10**9
    assert max(revisions) < put(inbox, "e").version


def test_empty_memory_has_no_changes(inbox: AgentInbox) -> None:
    assert since(inbox) == since(inbox, 0) == memory_changes.MemoryChanges([], 0, has_more=False)


def test_changes_list_each_key_once_in_revision_order(inbox: AgentInbox) -> None:
    put(inbox, "a", 1)
    put(inbox, "b", 2)
    put(inbox, "c", 3, project="q")
    put(inbox, "a", 4)
    delete(inbox, "b")
    found = since(inbox)
    assert entry_tuples(found.entries) == [("c", b"3", 3), ("a", b"4", 4), ("b", None, 5)]
    assert [entry.project for entry in found.entries] == ["q", "p", "p"]
    assert (found.revision, found.has_more) == (5, False)
    assert entry_tuples(since(inbox, 3).entries) == entry_tuples(found.entries)[1:]
    assert since(inbox, 5).entries == []
    # Recreating a key replaces its tombstone.
    put(inbox, "b", 6)
    assert entry_tuples(since(inbox, 5).entries) == [("b", b"6", 6)]


def test_page_returns_the_last_scanned_revision(inbox: AgentInbox) -> None:
    for number in range(7):
        put(inbox, f"k{number}", number, project="pq"[number % 2])
    seen, after = [], None
    for revision, more in ((2, True), (4, True), (6, True), (7, False)):
        found = since(inbox, after, limit=2)
        assert (found.revision, found.has_more) == (revision, more)
        seen += [entry.version for entry in found.entries]
        after = found.revision
    assert seen == list(range(1, 8))
    # The revision also advances past entries of other projects.
    only_q = since(inbox.only("q"), limit=2)
    assert [entry.version for entry in only_q.entries] == [2, 4]
    assert (only_q.revision, only_q.has_more) == (5, True)
    assert since(inbox.only("q"), 6) == memory_changes.MemoryChanges([], 7, has_more=False)


def test_page_stops_at_the_scan_limit(inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory_changes, "PAGE_EXAMINED", 3)
    for number in range(5):
        put(inbox, f"k{number}", project="p" if number < 4 else "q")
    first = since(inbox.only("q"))
    assert first == memory_changes.MemoryChanges([], 3, has_more=True)
    assert [e.key for e in since(inbox.only("q"), 3).entries] == ["k4"]


def test_page_stops_at_the_byte_limit(inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory_changes, "PAGE_BYTES", 25)
    for key in ("a", "b", "c"):
        put(inbox, key, "x" * 10)
    assert [e.key for e in since(inbox).entries] == ["a", "b"]
    monkeypatch.setattr(memory_changes, "PAGE_BYTES", 1)
    assert [e.key for e in since(inbox).entries] == ["a"]


def test_changes_exclude_projects_outside_the_token(inbox: AgentInbox, tenant: Tenant) -> None:
    put(inbox, "k")
    put(inbox, "l", project="q")
    assert [e.key for e in since(inbox.only("q")).entries] == ["l"]
    assert [e.key for e in since(inbox, None, "p").entries] == ["k"]
    blind = tenant.agent(verbs=[ScopeAction.MEMORY])
    with pytest.raises(InsufficientScope):
        since(blind)


def test_future_revision_raises_cursor_gone(inbox: AgentInbox) -> None:
    put(inbox, "k")
    with pytest.raises(CursorGone) as gone:
        since(inbox, 2)
    assert gone.value.members == {
        "reason": "epoch",
        "oldest_revision": 0,
        "memory_revision": 1,
        "state_url": f"/api/v1/agents/{inbox.agent.public_id}/state",
    }


def test_revision_before_pruned_tombstones_raises_cursor_gone(inbox: AgentInbox) -> None:
    set_rules(inbox.database, retention_seconds=60)
    put(inbox, "a")
    put(inbox, "b")
    delete(inbox, "a")
    pass_time(inbox.database, 30)
    delete(inbox, "b")
    put(inbox, "c")
    pass_time(inbox.database, 31)
    assert prune_tombstones(inbox) == 1
    for cursor in (0, 1, 2):
        with pytest.raises(CursorGone) as gone:
            since(inbox, cursor)
        assert gone.value.members["reason"] == "retention"
        assert gone.value.members["oldest_revision"] == 3
    assert entry_tuples(since(inbox, 3).entries) == [("b", None, 4), ("c", b"1", 5)]
    # A read without a revision still succeeds.
    assert entry_tuples(since(inbox).entries) == [("b", None, 4), ("c", b"1", 5)]
    assert prune_tombstones(inbox) == 0


def test_oldest_revision_advances_before_tombstones_are_deleted(inbox: AgentInbox) -> None:
    set_rules(inbox.database, retention_seconds=60)
    put(inbox, "a")
    delete(inbox, "a")
    pass_time(inbox.database, 61)
    assert inbox.run(lambda s: delete_tombstones(s, inbox.id)) == 0
    assert inbox.run(lambda s: advance_oldest_revision(s, inbox.id)) == 2
    with pytest.raises(CursorGone):
        since(inbox, 1)
    assert entry_tuples(since(inbox).entries) == [("a", None, 2)]
    assert inbox.run(lambda s: delete_tombstones(s, inbox.id)) == 1
    assert inbox.run(lambda s: advance_oldest_revision(s, inbox.id)) is None


def test_recreated_key_is_not_pruned(inbox: AgentInbox) -> None:
    set_rules(inbox.database, retention_seconds=60)
    put(inbox, "a")
    delete(inbox, "a")
    pass_time(inbox.database, 61)
    inbox.run(lambda s: advance_oldest_revision(s, inbox.id))
    put(inbox, "a", 2)
    assert inbox.run(lambda s: delete_tombstones(s, inbox.id)) == 0
    assert get(inbox, "a").value == b"2"


def test_retention_job_prunes_tombstones_of_every_agent(inbox: AgentInbox, tenant: Tenant) -> None:
    set_rules(inbox.database, retention_seconds=60)
    agents = [inbox, make_memory_agent(tenant)]
    for agent in agents:
        put(agent, "a")
        delete(agent, "a")
    retention = make_job("retention", inbox.database)
    assert retention.run_once()["tombstones"] == 0
    pass_time(inbox.database, 61)
    assert retention.run_once()["tombstones"] == 2
    for agent in agents:
        with pytest.raises(CursorGone):
            since(agent, 1)


def test_versions_do_not_repeat_after_a_restore(inbox: AgentInbox, tenant: Tenant) -> None:
    put(inbox, "a")
    put(inbox, "b", 2)
    never = make_memory_agent(tenant)  # in the backup nothing was ever written for it
    restore_memory(inbox.database)
    at = since(inbox).revision
    assert SKIP_SIZE < at < 2**53
    for agent, cursors in ((inbox, (0, 1, 2, 3)), (never, (0, 1, 5))):
        for cursor in cursors:
            with pytest.raises(CursorGone):
                since(agent, cursor)
    assert entry_tuples(since(inbox).entries) == [("a", b"1", at - 1), ("b", b"2", at)]
    assert put(inbox, "c").version == at + 1
    assert put(never, "c").version > SKIP_SIZE
    restore_memory(inbox.database)
    assert put(inbox, "d").version > at + 2


@pytest.mark.parametrize("restored", [False, True])
def test_restoring_a_backup_twice_does_not_reuse_versions(
    inbox: AgentInbox, *, restored: bool
) -> None:
    put(inbox, "a")
    if restored:  # the backup was made after another restore
        restore_memory(inbox.database)
        pass_time(inbox.database, 1)
    rows = inbox.run(lambda s: s.execute(select(AgentMemory.__table__)).mappings().all())
    restore_memory(inbox.database)
    first = put(inbox, "b").version
    # the backup again, a second later
    inbox.run(lambda s: s.execute(update(AgentMemory).values(dict(rows[0]))))
    pass_time(inbox.database, 1)
    restore_memory(inbox.database)
    with pytest.raises(CursorGone):
        since(inbox, first)
    assert put(inbox, "b").version > first + 100
