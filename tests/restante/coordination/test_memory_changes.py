"""Tests for the memory change feed: ordering, tombstones, pagination and retention."""

from __future__ import annotations

import pytest
from sqlalchemy import select, update

from restante.coordination import memory_changes
from restante.coordination.memory_changes import advance_oldest_revision, delete_tombstones
from restante.errors import CursorGone, InsufficientScope
from restante.operations.restore import SKIP_SIZE, restore_memory
from restante.permissions.scopes import ScopeAction
from restante.storage.tables.coordination import agent_memory
from testkit.factories import Mailbox, Tenant, pass_time, set_rules
from tests.restante.coordination.memory_helpers import (
    delete,
    entry_tuples,
    get,
    make_memory_agent,
    prune_tombstones,
    put,
    since,
)
from tests.support.jobs import make_job


@pytest.fixture
def mail(tenant: Tenant) -> Mailbox:
    return make_memory_agent(tenant)


def restore(mail: Mailbox) -> None:
    last: bytes | None = b""
    while last is not None:
        last = mail.run(lambda s, after=last: restore_memory(s, after))


def test_empty_memory_has_no_changes(mail: Mailbox) -> None:
    assert since(mail) == since(mail, 0) == memory_changes.MemoryChanges([], 0, has_more=False)


def test_changes_list_each_key_once_in_revision_order(mail: Mailbox) -> None:
    put(mail, "a", 1)
    put(mail, "b", 2)
    put(mail, "c", 3, project="q")
    put(mail, "a", 4)
    delete(mail, "b")
    found = since(mail)
    assert entry_tuples(found.entries) == [("c", b"3", 3), ("a", b"4", 4), ("b", None, 5)]
    assert [entry.project for entry in found.entries] == ["q", "p", "p"]
    assert (found.revision, found.has_more) == (5, False)
    assert entry_tuples(since(mail, 3).entries) == entry_tuples(found.entries)[1:]
    assert since(mail, 5).entries == []
    # Recreating a key replaces its tombstone.
    put(mail, "b", 6)
    assert entry_tuples(since(mail, 5).entries) == [("b", b"6", 6)]


def test_page_returns_the_last_scanned_revision(mail: Mailbox) -> None:
    for number in range(7):
        put(mail, f"k{number}", number, project="pq"[number % 2])
    seen, after = [], None
    for revision, more in ((2, True), (4, True), (6, True), (7, False)):
        found = since(mail, after, limit=2)
        assert (found.revision, found.has_more) == (revision, more)
        seen += [entry.version for entry in found.entries]
        after = found.revision
    assert seen == list(range(1, 8))
    # The revision also advances past entries of other projects.
    only_q = since(mail.only("q"), limit=2)
    assert [entry.version for entry in only_q.entries] == [2, 4]
    assert (only_q.revision, only_q.has_more) == (5, True)
    assert since(mail.only("q"), 6) == memory_changes.MemoryChanges([], 7, has_more=False)


def test_page_stops_at_the_scan_limit(mail: Mailbox, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory_changes, "PAGE_EXAMINED", 3)
    for number in range(5):
        put(mail, f"k{number}", project="p" if number < 4 else "q")
    first = since(mail.only("q"))
    assert first == memory_changes.MemoryChanges([], 3, has_more=True)
    assert [e.key for e in since(mail.only("q"), 3).entries] == ["k4"]


def test_page_stops_at_the_byte_limit(mail: Mailbox, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory_changes, "PAGE_BYTES", 25)
    for key in ("a", "b", "c"):
        put(mail, key, "x" * 10)
    assert [e.key for e in since(mail).entries] == ["a", "b"]
    monkeypatch.setattr(memory_changes, "PAGE_BYTES", 1)
    assert [e.key for e in since(mail).entries] == ["a"]


def test_changes_exclude_projects_outside_the_token(mail: Mailbox, tenant: Tenant) -> None:
    put(mail, "k")
    put(mail, "l", project="q")
    assert [e.key for e in since(mail.only("q")).entries] == ["l"]
    assert [e.key for e in since(mail, None, "p").entries] == ["k"]
    blind = tenant.agent(verbs=[ScopeAction.MEMORY])
    with pytest.raises(InsufficientScope):
        since(blind)


def test_future_revision_raises_cursor_gone(mail: Mailbox) -> None:
    put(mail, "k")
    with pytest.raises(CursorGone) as gone:
        since(mail, 2)
    assert gone.value.members == {
        "reason": "epoch",
        "oldest_revision": 0,
        "memory_revision": 1,
        "state_url": f"/api/v1/agents/{mail.agent.public_id}/state",
    }


def test_revision_before_pruned_tombstones_raises_cursor_gone(mail: Mailbox) -> None:
    set_rules(mail.database, retention_seconds=60)
    put(mail, "a")
    put(mail, "b")
    delete(mail, "a")
    pass_time(mail.database, 30)
    delete(mail, "b")
    put(mail, "c")
    pass_time(mail.database, 31)
    assert prune_tombstones(mail) == 1
    for cursor in (0, 1, 2):
        with pytest.raises(CursorGone) as gone:
            since(mail, cursor)
        assert gone.value.members["reason"] == "retention"
        assert gone.value.members["oldest_revision"] == 3
    assert entry_tuples(since(mail, 3).entries) == [("b", None, 4), ("c", b"1", 5)]
    # A read without a revision still succeeds.
    assert entry_tuples(since(mail).entries) == [("b", None, 4), ("c", b"1", 5)]
    assert prune_tombstones(mail) == 0


def test_oldest_revision_advances_before_tombstones_are_deleted(mail: Mailbox) -> None:
    set_rules(mail.database, retention_seconds=60)
    put(mail, "a")
    delete(mail, "a")
    pass_time(mail.database, 61)
    assert mail.run(lambda s: delete_tombstones(s, mail.id)) == 0
    assert mail.run(lambda s: advance_oldest_revision(s, mail.id)) == 2
    with pytest.raises(CursorGone):
        since(mail, 1)
    assert entry_tuples(since(mail).entries) == [("a", None, 2)]
    assert mail.run(lambda s: delete_tombstones(s, mail.id)) == 1
    assert mail.run(lambda s: advance_oldest_revision(s, mail.id)) is None


def test_recreated_key_is_not_pruned(mail: Mailbox) -> None:
    set_rules(mail.database, retention_seconds=60)
    put(mail, "a")
    delete(mail, "a")
    pass_time(mail.database, 61)
    mail.run(lambda s: advance_oldest_revision(s, mail.id))
    put(mail, "a", 2)
    assert mail.run(lambda s: delete_tombstones(s, mail.id)) == 0
    assert get(mail, "a").value == b"2"


def test_retention_job_prunes_tombstones_of_every_agent(mail: Mailbox, tenant: Tenant) -> None:
    set_rules(mail.database, retention_seconds=60)
    agents = [mail, make_memory_agent(tenant)]
    for agent in agents:
        put(agent, "a")
        delete(agent, "a")
    retention = make_job("retention", mail.database)
    assert retention.run_once()["tombstones"] == 0
    pass_time(mail.database, 61)
    assert retention.run_once()["tombstones"] == 2
    for agent in agents:
        with pytest.raises(CursorGone):
            since(agent, 1)


def test_versions_do_not_repeat_after_a_restore(mail: Mailbox, tenant: Tenant) -> None:
    put(mail, "a")
    put(mail, "b", 2)
    never = make_memory_agent(tenant)  # in the backup nothing was ever written for it
    restore(mail)
    at = since(mail).revision
    assert SKIP_SIZE < at < 2**53
    for agent, cursors in ((mail, (0, 1, 2, 3)), (never, (0, 1, 5))):
        for cursor in cursors:
            with pytest.raises(CursorGone):
                since(agent, cursor)
    assert entry_tuples(since(mail).entries) == [("a", b"1", at - 1), ("b", b"2", at)]
    assert put(mail, "c").version == at + 1
    assert put(never, "c").version > SKIP_SIZE
    restore(mail)
    assert put(mail, "d").version > at + 2


@pytest.mark.parametrize("restored", [False, True])
def test_restoring_a_backup_twice_does_not_reuse_versions(mail: Mailbox, *, restored: bool) -> None:
    put(mail, "a")
    if restored:  # the backup was made after another restore
        restore(mail)
        pass_time(mail.database, 1)
    rows = mail.run(lambda s: s.execute(select(agent_memory)).mappings().all())
    restore(mail)
    first = put(mail, "b").version
    # the backup again, a second later
    mail.run(lambda s: s.execute(update(agent_memory).values(dict(rows[0]))))
    pass_time(mail.database, 1)
    restore(mail)
    with pytest.raises(CursorGone):
        since(mail, first)
    assert put(mail, "b").version > first + 100
