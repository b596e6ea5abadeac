"""Export a tenant's data to a JSON Lines file, in small transactions and with bounded memory."""

from __future__ import annotations

import base64
import hashlib
import zlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import orjson
from sqlalchemy import RowMapping, Table, select

from restante import __version__
from restante.accounts.suspension import record_tenant_action
from restante.accounts.tenants import Tenant, find_tenant
from restante.audit.entries import Action, AuditContext, AuditOutcome
from restante.operations import export_file
from restante.operations.export_records import (
    CLIENT_COLUMNS,
    format_rows,
    list_exported_columns,
    load_service_ids,
    record_type,
)
from restante.operations.tenant_rows import Cursor, Position, list_paths, walk
from restante.session import Session
from restante.storage.clock import database_now, format_timestamp
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.accounts import tenant
from restante.storage.tables.audit import audit_entry
from restante.storage.tables.policies import POLICIES
from restante.storage.tenant_status import TenantStatus
from restante.storage.transaction import Database

FORMAT_VERSION = 1
CHECKPOINT_BYTES = 4 * 1024 * 1024
"""About how much work an interruption loses."""

ProgressReporter = Callable[[Table, int], None]
"""Receives a table and the number of its rows that were just written."""

_TABLES = [table for table, policy in POLICIES.items() if policy.exported]
_PATHS = [path for table in _TABLES for path in list_paths(table)]


@dataclass(frozen=True, slots=True)
class ExportResult:
    """A complete export.

    Attributes:
        footer: The data of the file's last record.
        resumed: Whether the file held the first part of the export.
        already_complete: Whether the file held a whole export that is still current, so that
            nothing was written.
    """

    footer: Mapping[str, Any]
    resumed: bool = False
    already_complete: bool = False


@dataclass(slots=True)
class _Progress:
    """The state that a checkpoint stores: an index into `_PATHS`, and the position on that path."""

    path: int = 0
    position: Position = ()
    counts: dict[str, int] = field(default_factory=lambda: {record_type(t): 0 for t in _TABLES})


def export_tenant(
    database: Database, found: Tenant, path: Path, *, audit: AuditContext, report: ProgressReporter
) -> ExportResult:
    """Write a tenant's data to a file, or continue the unfinished export that the file holds.

    Raises:
        ExportError: The file holds something else or an export that may be out of date, or it
            cannot be written.
        NotFound: The deletion of the tenant began before the export was finished.
    """
    tenant_id = encode_id(Prefix.TENANT, found.id)
    with export_file.open_export(path) as file:
        header, marker = file.header, file.marker
        if header is not None and header.get("tenant_id") != tenant_id:
            raise export_file.refuse_file(path, "is an export of another tenant")
        if header is not None and marker is not None and marker["type"] == export_file.FOOTER:
            if not database.run(partial(_is_current, tenant_id=found.id, header=header)):
                raise export_file.refuse_file(
                    path,
                    f"holds an export from {marker['data']['finished_at']} that may lack newer data",
                )
            return ExportResult(marker["data"], already_complete=True)
        progress = _load_progress(file)
        file.discard_unfinished_part()
        if header is None:
            header = database.run(partial(_begin, found=found, audit=audit))
            file.write_marker(export_file.HEADER, header)
        _write_records(database, found.id, file, progress, report)
        footer = database.run(partial(_finish, header=header, counts=progress.counts))
        file.write_marker(export_file.FOOTER, footer)
        return ExportResult(footer, resumed=file.header is not None)


def _write_records(
    database: Database,
    tenant_id: bytes,
    file: export_file.ExportFile,
    progress: _Progress,
    report: ProgressReporter,
) -> None:
    unsaved_bytes = 0
    for number in range(progress.path, len(_PATHS)):
        table = _PATHS[number][0].table
        start = progress.position if number == progress.path else ()
        columns = list_exported_columns(table)
        for rows, position in walk(database, _PATHS[number], tenant_id, columns, start):
            lines = format_rows(table, rows, _find_services(database, table, rows))
            file.write(lines)
            progress.counts[record_type(table)] += len(rows)
            unsaved_bytes += len(lines)
            if unsaved_bytes >= CHECKPOINT_BYTES:
                file.write_marker(
                    export_file.CHECKPOINT, _save(_Progress(number, position, progress.counts))
                )
                unsaved_bytes = 0
            report(table, len(rows))


def _find_services(database: Database, table: Table, rows: Sequence[RowMapping]) -> set[bytes]:
    ids = {row[table.c[name]] for name in CLIENT_COLUMNS if name in table.c for row in rows}
    return database.run(partial(load_service_ids, ids=sorted(ids))) if ids else set()


def _begin(session: Session, found: Tenant, audit: AuditContext) -> dict[str, Any]:
    record_tenant_action(session, found.id, Action.TENANT_EXPORT, audit)
    return {
        "format": export_file.FORMAT,
        "version": FORMAT_VERSION,
        "restante_version": __version__,
        "layout": _hash_layout(),
        "tenant_id": encode_id(Prefix.TENANT, found.id),
        "name": found.name,
        "started_at": format_timestamp(database_now(session)),
        "suspended_since": _load_suspended_since(session, found.id),
    }


def _finish(
    session: Session, header: Mapping[str, Any], counts: Mapping[str, int]
) -> dict[str, Any]:
    found = find_tenant(session, header["tenant_id"])  # A deletion may have removed rows.
    since = _load_suspended_since(session, found.id)
    return {
        "records": sum(counts.values()),
        "counts": counts,
        "finished_at": format_timestamp(database_now(session)),
        "suspended_throughout": since is not None and since == header["suspended_since"],
    }


def _is_current(session: Session, tenant_id: bytes, header: Mapping[str, Any]) -> bool:
    """Return whether the tenant has been suspended and unchanged since the export began."""
    since = _load_suspended_since(session, tenant_id)
    if since is None or since != header["suspended_since"]:
        return False
    # Commands can still change a suspended tenant, and they are audited.
    started_at = datetime.fromisoformat(header["started_at"]).replace(tzinfo=None)
    changes = select(audit_entry.c.number).where(
        audit_entry.c.chain_id == tenant_id,
        audit_entry.c.at >= started_at,
        audit_entry.c.outcome == AuditOutcome.DONE.value,
        audit_entry.c.action.not_in([Action.TENANT_SUSPEND.value, Action.TENANT_EXPORT.value]),
    )
    return session.scalar(changes.limit(1)) is None


def _load_suspended_since(session: Session, tenant_id: bytes) -> str | None:
    since = session.scalar(
        select(tenant.c.status_changed_at).where(
            tenant.c.tenant_id == tenant_id, tenant.c.status == TenantStatus.SUSPENDED.value
        )
    )
    return None if since is None else format_timestamp(since)


def _hash_layout() -> str:
    """Return a digest of everything that a checkpoint depends on."""
    layout = [
        (link.table.name, link.table.c.keys(), [column.name for column in link.key])
        for path in _PATHS
        for link in path
    ]
    return hashlib.sha256(repr((FORMAT_VERSION, layout)).encode()).hexdigest()[:16]


def _save(progress: _Progress) -> dict[str, Any]:
    position = [
        [[each.hex() for each in owner_ids], list(map(_encode_key_value, after))]
        for owner_ids, after in progress.position
    ]
    state = orjson.dumps([progress.path, position, progress.counts])
    return {"state": base64.b64encode(zlib.compress(state)).decode()}


def _load_progress(file: export_file.ExportFile) -> _Progress:
    if file.header is not None and file.header.get("layout") != _hash_layout():
        raise export_file.refuse_file(
            file.path, "is an unfinished export by another version of Restante"
        )
    if file.marker is None:
        return _Progress()
    try:
        state = zlib.decompress(base64.b64decode(file.marker["data"]["state"]))
        path, position, counts = orjson.loads(state)
    except (KeyError, ValueError, zlib.error):
        raise export_file.refuse_file(file.path, "is a damaged export") from None
    cursors = [
        Cursor(list(map(bytes.fromhex, owner_ids)), list(map(_decode_key_value, after)))
        for owner_ids, after in position
    ]
    return _Progress(path, cursors, counts)


def _encode_key_value(value: Any) -> Any:
    if isinstance(value, bytes):
        return {"hex": value.hex()}
    return {"time": value.isoformat()} if isinstance(value, datetime) else value


def _decode_key_value(value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    return bytes.fromhex(value["hex"]) if "hex" in value else datetime.fromisoformat(value["time"])
