"""Test the content of a tenant export, and that an interrupted export can be continued."""

from __future__ import annotations

import errno
import json
import os
import time
from collections import Counter
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from restante.accounts.tenants import find_tenant
from restante.audit.entries import IN_PROCESS
from restante.operations import tenant_export, tenant_rows
from restante.operations.export_file import ExportError, open_export
from restante.operations.export_records import record_type
from restante.operations.tenant_export import ExportResult, export_tenant
from restante.storage.tables.policies import POLICIES
from testkit.factories import make_tenant
from tests.restante.operations.full_tenant import SECRET, FullTenant, dump, make_full_tenant
from tests.support.databases import TestDatabase


def export(full: FullTenant, path: Path, report: Any = lambda *_: None) -> ExportResult:
    found = full.database.run(lambda session: find_tenant(session, full.public_id))
    return export_tenant(full.database, found, path, audit=IN_PROCESS, report=report)


def read(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line, parse_float=Decimal) for line in path.read_text().splitlines()]


def make_small_tenant(database: TestDatabase) -> FullTenant:
    return FullTenant(database, "", make_tenant(database).agent())


def test_export_has_all_rows_of_the_tenant_and_no_secrets(
    database: TestDatabase, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tenant_rows, "BATCH_SIZE", 1)
    full, path = make_full_tenant(database, "exported"), tmp_path / "export.jsonl"
    full.inbox.cancel(full.inbox.publish(delay_seconds=60).event_id)  # Its due_at is NULL.
    expected = {record_type(t): len(r) for t, r in dump(database).items() if POLICIES[t].exported}
    expected["audit_entry"] += 1  # The export itself.
    make_full_tenant(database, "bystander")
    export(full, path)
    header, *records, footer = read(path)
    assert header["data"]["tenant_id"] == full.public_id
    assert Counter(record["type"] for record in records) == expected == footer["data"]["counts"]
    assert footer["data"]["suspended_throughout"] is False
    for hidden in (SECRET.decode(), SECRET.hex(), "bystander"):
        assert hidden not in path.read_text()
    assert path.stat().st_mode & 0o777 == 0o600

    def list_values(kind: str, name: str) -> list[Any]:
        return [record["data"][name] for record in records if record["type"] == kind]

    numbers = [
        123456789012345678901234567890,
        Decimal("0.10000000000000000000001"),
        Decimal("1e999"),
    ]
    assert numbers in list_values("event_content", "payload")
    assert set(list_values("callback", "url")) == {"https://exported.example"}
    assert {full.inbox.agent.public_id, full.inbox.tenant.service.public_id} == set(
        list_values("granted_scope", "principal_id")
    )
    assert "quarantined" in list_values("agent_inbox", "state")
    assert list_values("tenant", "created_at")[0].endswith("Z")


@pytest.mark.slow
def test_export_that_is_cut_off_anywhere_resumes_with_the_same_result(
    sqlite_database: TestDatabase, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tenant_rows, "BATCH_SIZE", 2)
    monkeypatch.setattr(tenant_export, "CHECKPOINT_BYTES", 1)
    monkeypatch.setattr(time, "sleep", lambda _: None)
    monkeypatch.setattr(os, "fsync", lambda _: None)
    full, path = make_full_tenant(sqlite_database, "exported"), tmp_path / "export.jsonl"
    full.set_suspended(suspended=True)
    export(full, path)
    *expected, footer = read(path)

    def kill_in_second_batch(_table: Any, _count: int) -> None:
        batches.append(1)
        if len(batches) == 2:
            os.truncate(path, path.stat().st_size - 9)  # The last checkpoint is torn.
            raise KeyboardInterrupt

    path.write_bytes(path.read_bytes().partition(b"\n")[0] + b'\n{"type":"ten')
    result, kills = None, 0
    while result is None:
        batches: list[int] = []
        try:
            result = export(full, path, kill_in_second_batch)
        except KeyboardInterrupt:
            kills += 1
    assert kills > 40
    assert read(path)[:-1] == expected
    assert (result.resumed, result.footer["counts"]) == (True, footer["data"]["counts"])
    assert result.footer["suspended_throughout"] is True
    content = path.read_bytes()
    assert export(full, path).already_complete
    assert path.read_bytes() == content


def test_export_changes_no_file_that_is_not_its_own(
    sqlite_database: TestDatabase, tmp_path: Path
) -> None:
    full, path = make_small_tenant(sqlite_database), tmp_path / "file"
    export(make_small_tenant(sqlite_database), path)
    for content in (path.read_bytes(), b"notes", b"\n", b'{"type":"header"}\n', bytes(20_000)):
        path.write_bytes(content)
        with pytest.raises(ExportError, match="left unchanged"):
            export(full, path)
        assert path.read_bytes() == content
    path.write_bytes(b'{"type":"hea')
    with open_export(path), pytest.raises(ExportError, match="another export"):
        export(full, path)
    assert not export(full, path).resumed


def test_export_explains_a_bad_path_and_a_full_disk(
    sqlite_database: TestDatabase, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    full = make_small_tenant(sqlite_database)
    with pytest.raises(ExportError, match=r"Cannot open .* No such file"):
        export(full, tmp_path / "missing" / "file")
    with pytest.raises(ExportError, match="not a regular file"):
        export(full, Path(os.devnull))

    def fill_disk(*_: Any) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fill_disk)
        with pytest.raises(ExportError, match=r"No space left .* run the same command again"):
            export(full, tmp_path / "file")
    assert export(full, tmp_path / "file").footer["counts"]["principal"] == 2
