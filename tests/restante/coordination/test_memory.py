"""Tests for memory reads, writes, versions, preconditions, limits and notifications."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import orjson
import pytest
from sqlalchemy import func, select

from restante.coordination.memory import (
    MAX_VALUE_BYTES,
    Merge,
    Precondition,
    Put,
    require_writable_project,
)
from restante.errors import (
    InsufficientScope,
    LimitReached,
    NotFound,
    PayloadTooLarge,
    VersionConflict,
)
from restante.inbox.publishing import publish
from restante.models.coordination import AgentMemory, MemoryEntry
from tests.restante.coordination.memory_helpers import (
    delete,
    get,
    make_memory_agent,
    make_memory_service,
    merge,
    prune_tombstones,
    put,
    since,
    version,
    write,
    writer_in,
)
from tests.support.caps import lower_caps
from tests.support.factories import AgentInbox, Tenant, make_tenant, pass_time, set_rules

pytestmark = pytest.mark.quick

ABSENT = Precondition(present=False)
PRESENT = Precondition(present=True)


def rows(inbox: AgentInbox) -> int:
    counted = select(func.count()).select_from(MemoryEntry)
    return inbox.run(lambda session: session.execute(counted).scalar_one())


@pytest.mark.parametrize(
    "value",
    [
        b'{ "a" : 1.50, "b":"\\u00e9\xc3\xa9", "n": 123456789012345678901234567890 }',
        b"null",
        b"0",
        b'""',
        b"[ ]",
        b"true",
    ],
)
def test_value_is_stored_byte_for_byte(inbox: AgentInbox, value: bytes) -> None:
    written = put(inbox, "k", value)
    read = get(inbox, "k")
    assert (written.value, read.value, read.version) == (value, value, written.version)
    assert orjson.loads(orjson.dumps(read.to_dict())) == {
        "project": "p",
        "key": "k",
        "value": orjson.loads(value),
        "version": 1,
        "memory_revision": 1,
        "updated_at": read.to_dict()["updated_at"],
        "deleted": False,
    }


def test_versions_never_repeat(inbox: AgentInbox) -> None:
    """Versions stay unique across deletes, pruning, keys and projects."""
    set_rules(inbox.database, retention_seconds=60)
    given = [
        put(inbox, "k"),
        put(inbox, "k", 2),
        delete(inbox, "k"),
        put(inbox, "k"),
        put(inbox, "l"),
    ]
    given += [put(inbox, "k", project="q"), delete(inbox, "k")]
    pass_time(inbox.database, 61)
    assert prune_tombstones(inbox) == 1
    given.append(put(inbox, "k"))
    assert [entry.version for entry in given] == list(range(1, 9))


def test_keys_are_compared_exactly(inbox: AgentInbox) -> None:
    keys = ["k", "k ", "K", "é", "e\u0301", " k", "a/b", "k" * 200, "日本", "🗝"]
    for key in keys:
        put(inbox, key, key)
    assert [get(inbox, key).value for key in keys] == [orjson.dumps(key) for key in keys]
    assert [entry.key for entry in since(inbox).entries] == keys


def test_projects_have_separate_memory(inbox: AgentInbox) -> None:
    put(inbox, "k", "in p")
    put(inbox, "k", "in q", project="q")
    delete(inbox, "k")
    assert get(inbox, "k", "q").value == b'"in q"'
    with pytest.raises(NotFound):
        get(inbox, "k")


@pytest.mark.parametrize(
    ("target", "patch", "result"),
    [
        ({"a": "b"}, {"a": "c"}, {"a": "c"}),
        ({"a": "b"}, {"b": "c"}, {"a": "b", "b": "c"}),
        ({"a": "b", "b": "c"}, {"a": None}, {"b": "c"}),
        ({"a": ["b"]}, {"a": "c"}, {"a": "c"}),
        ({"a": {"b": "c"}}, {"a": {"b": "d", "c": None}}, {"a": {"b": "d"}}),
        ({"a": [{"b": "c"}]}, {"a": [1]}, {"a": [1]}),
        (["a", "b"], {"a": 1}, {"a": 1}),
        ({"e": None}, {"a": 1}, {"e": None, "a": 1}),
        (None, {"a": "foo"}, {"a": "foo"}),
        (1, {"a": {"bb": {"ccc": None}}}, {"a": {"bb": {}}}),
    ],
)
def test_merge_follows_rfc_7396(inbox: AgentInbox, target: Any, patch: Any, result: Any) -> None:
    put(inbox, "k", target)
    assert orjson.loads(merge(inbox, "k", patch).value or b"") == result


def test_merge_creates_a_missing_key(inbox: AgentInbox) -> None:
    assert merge(inbox, "k", {"a": 1, "b": None}).value == b'{"a":1}'
    delete(inbox, "k")
    assert merge(inbox, "k", {"c": 1}).value == b'{"c":1}'


def test_merge_preserves_number_formatting(inbox: AgentInbox) -> None:
    put(inbox, "k", b'{"n":123456789012345678901234567890,"f":1.10,"t":{"x":1e400}}')
    patched = write(inbox, "k", Merge(b'{"t":{"y":0.10}}'))
    assert patched.value == (
        b'{"n":123456789012345678901234567890,"f":1.10,"t":{"x":1e400,"y":0.10}}'
    )


def test_failed_precondition_raises_version_conflict(inbox: AgentInbox) -> None:
    put(inbox, "k", expect=ABSENT)
    put(inbox, "k", 2, expect=version(1))
    put(inbox, "k", 3, expect=PRESENT)
    put(inbox, "k", 4, expect=Precondition(frozenset({1, 3})))
    for wrong in (version(3), version(5), ABSENT):
        for attempted in (put, delete, lambda m, k, **t: merge(m, k, {}, **t)):
            with pytest.raises(VersionConflict) as refused:
                attempted(inbox, "k", expect=wrong)
            assert refused.value.members == {"current_version": 4}
    delete(inbox, "k", expect=version(4))
    for wrong in (version(4), version(5), PRESENT):
        with pytest.raises(VersionConflict) as refused:
            put(inbox, "k", expect=wrong)
        assert refused.value.members == {"current_version": None}
    assert put(inbox, "k", expect=ABSENT).version == 6


def test_rejected_write_changes_nothing(inbox: AgentInbox) -> None:
    put(inbox, "k")
    head, before = inbox.inbox_row().head, since(inbox)
    for refused in (
        lambda: put(inbox, "k", 2, expect=version(9), notify=True),
        lambda: put(inbox, "k", b'"' + b"x" * MAX_VALUE_BYTES + b'"', notify=True),
        lambda: delete(inbox, "absent", notify=True),
    ):
        with pytest.raises((VersionConflict, PayloadTooLarge, NotFound)):
            refused()
    assert since(inbox) == before
    assert inbox.inbox_row().head == head


def test_size_limit_applies_to_merged_values(inbox: AgentInbox) -> None:
    largest = b'"' + b"x" * (MAX_VALUE_BYTES - 2) + b'"'
    assert put(inbox, "k", largest).value == largest
    put(inbox, "l", {"a": "x" * (MAX_VALUE_BYTES - 10)})
    with pytest.raises(PayloadTooLarge):
        merge(inbox, "l", {"b": "y" * 20})


def test_key_count_is_limited_per_project(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    lower_caps(monkeypatch, memory_keys=3)
    for key in ("a", "b", "c"):
        put(inbox, key)
    with pytest.raises(LimitReached):
        put(inbox, "d")
    put(inbox, "a", 2)  # An update adds no key.
    put(inbox, "d", project="q")  # another project
    delete(inbox, "b")
    put(inbox, "d")
    with pytest.raises(LimitReached):
        put(inbox, "b")


def test_write_by_another_principal_notifies_the_agent(inbox: AgentInbox, tenant: Tenant) -> None:
    put(inbox, "own")
    assert inbox.page().events == []
    other, service = writer_in(tenant, "p"), make_memory_service(tenant)
    entries = [
        put(inbox, "k", {"secret": 1}, by=other),
        merge(inbox, "k", {"a": 1}, by=service),
        delete(inbox, "k", by=service),
        put(inbox, "own", notify=True),
    ]
    events = [orjson.loads(text) for text in inbox.page().events]
    assert [(e["type"], e["payload"]["version"]) for e in events] == [
        ("memory_update", entry.version) for entry in entries
    ]
    assert events[0]["payload"] == {
        "type": "memory_update",
        "project": "p",
        "key": "k",
        "version": 2,
    }
    writers = [other.public_id, service.public_id, service.public_id, inbox.agent.public_id]
    assert [e["producer"]["id"] for e in events] == writers
    assert [e["project"] for e in events] == ["p"] * 4


def test_write_and_notification_are_atomic(
    inbox: AgentInbox, tenant: Tenant, monkeypatch: pytest.MonkeyPatch
) -> None:
    append = publish.append

    def append_and_fail(*args: Any) -> None:
        append(*args)
        raise ZeroDivisionError

    monkeypatch.setattr(publish, "append", append_and_fail)
    with pytest.raises(ZeroDivisionError):
        put(inbox, "k", by=make_memory_service(tenant))
    assert (rows(inbox), inbox.inbox_row().head) == (0, 0)
    assert since(inbox).revision == 0


def test_full_inbox_rejects_writes_that_notify(inbox: AgentInbox, tenant: Tenant) -> None:
    inbox.publish()
    inbox.set_limits(max_pending=1)
    with pytest.raises(Exception, match="inbox is full"):
        put(inbox, "k", by=make_memory_service(tenant))
    assert put(inbox, "k").version == 1


def test_write_requires_a_memory_scope(inbox: AgentInbox, tenant: Tenant) -> None:
    only_q = writer_in(tenant, "q")
    for slug in ("p", "no-such"):
        with pytest.raises(InsufficientScope):
            require_writable_project(only_q, inbox.id, slug)
        with pytest.raises(InsufficientScope):
            require_writable_project(tenant.service, inbox.id, slug)
    with pytest.raises(NotFound):
        require_writable_project(make_memory_service(tenant), inbox.id, "no-such")
    assert require_writable_project(make_memory_service(tenant), inbox.id, "q").slug == "q"


def test_write_to_an_inaccessible_agent_raises_not_found(inbox: AgentInbox, tenant: Tenant) -> None:
    put(inbox, "k")
    foreign = make_memory_agent(make_tenant(inbox.database))
    put(foreign, "k")
    without = make_memory_agent(tenant, "q")
    removed = make_memory_agent(tenant)
    removed.set_limits(status="removed")
    unknown = replace(inbox, agent=replace(inbox.agent, id=b"\0" * 16))
    for other in (foreign, without, removed, unknown):
        for writer in (make_memory_service(tenant), writer_in(tenant, "p")):
            with pytest.raises(NotFound):
                put(other, "k", by=writer, expect=version(9))
    assert get(foreign, "k").version == 1
    query = select(func.count()).select_from(AgentMemory)
    assert inbox.run(lambda s: s.execute(query).scalar_one()) == 2


def test_read_requires_scope_for_the_project(inbox: AgentInbox) -> None:
    put(inbox, "k")
    for slug in ("p", "no-such"):
        with pytest.raises(InsufficientScope):
            get(inbox.only("q"), "k", slug)


def test_entry_records_its_writer(inbox: AgentInbox, tenant: Tenant) -> None:
    service = make_memory_service(tenant)
    write(inbox, "k", Put(b"1"), by=service)
    row = inbox.run(lambda s: s.execute(select(MemoryEntry.__table__)).one())
    assert (row.writer, row.entry_key, row.value_bytes) == (service.public_id, "k", 1)
