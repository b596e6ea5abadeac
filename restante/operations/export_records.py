"""Turn rows into the records of a tenant export. docs/reference/export-format.md describes them."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any
from urllib.parse import urlsplit

import orjson
from sqlalchemy import Column, LargeBinary, RowMapping, Table, select

from restante.lifecycle import State
from restante.session import Session
from restante.storage.clock import format_timestamp
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.accounts import principal
from restante.storage.tables.inbox import agent_inbox, archived_event, scheduled_event
from restante.storage.tables.policies import POLICIES, Policy
from restante.storage.types import TABLE_PREFIX, Id

_ID_COLUMNS = {
    Prefix.TENANT: ("tenant_id", "chain_id"),
    Prefix.PROJECT: ("project_id",),
    Prefix.AGENT: ("agent_id", "recipient_id", "chosen"),
    Prefix.EVENT: (
        "event_id",
        "original_id",
        "canary_id",
        "republished_as",
        "superseded_by",
    ),
    Prefix.KEY: ("credential_id", "family_id", "key_id"),
    Prefix.OPERATOR: ("operator_id", "invited_by", "approved_by"),
    Prefix.CALLBACK: ("callback_id",),
    Prefix.ATTEMPT: ("attempt_id",),
    Prefix.SOURCE: ("source_id",),
    Prefix.ASSIGNMENT: ("assignment_id",),
    Prefix.ROOM: ("room_id",),
    Prefix.POST: ("post_id",),
    Prefix.SCHEDULE: ("schedule_id",),
    Prefix.TASK: ("task_id",),
    Prefix.JOB: ("job_id", "continued_as"),
}
_PREFIXES = {name: prefix for prefix, names in _ID_COLUMNS.items() for name in names}
CLIENT_COLUMNS = ("principal_id", "caller_id")
"""The columns whose id can be an agent's or a service's."""
_EVENT_STATES = (agent_inbox.c.state, archived_event.c.state, scheduled_event.c.state)
_LINE_BREAKS = {
    # In valid JSON, the first two occur only between values, and the others only inside strings.
    b"\n": b" ",
    b"\r": b" ",
    **{chr(code).encode(): b"\\u%04x" % code for code in (0x85, 0x2028, 0x2029)},
}


def record_type(table: Table) -> str:
    """Return the `type` of a table's records."""
    return table.name.removeprefix(TABLE_PREFIX)


def list_exported_columns(table: Table) -> list[Column[Any]]:
    """Return a table's columns without the secret ones, which are not even read."""
    return [column for column in table.c if column.name not in POLICIES[table].secrets]


def load_service_ids(session: Session, ids: Sequence[bytes]) -> set[bytes]:
    """Return those of the ids that belong to services."""
    query = select(principal.c.principal_id, principal.c.kind).where(
        principal.c.principal_id.in_(ids)
    )
    return {row.principal_id for row in session.execute(query) if row.kind == "service"}


def format_record(kind: str, data: Mapping[str, Any]) -> bytes:
    """Return one line of an export, with its line feed."""
    line = orjson.dumps({"type": kind, "data": data})
    for old, new in _LINE_BREAKS.items():
        line = line.replace(old, new)
    return line + b"\n"


def format_rows(table: Table, rows: Sequence[RowMapping], service_ids: set[bytes]) -> bytes:
    """Return the lines for some rows of a table."""
    kind, policy, columns = record_type(table), POLICIES[table], list_exported_columns(table)
    return b"".join(
        format_record(
            kind, {str(c.name): _convert(c, row[c], policy, service_ids) for c in columns}
        )
        for row in rows
    )


def _convert(column: Column[Any], value: Any, policy: Policy, service_ids: set[bytes]) -> Any:
    if value is None:
        return None
    if isinstance(value, datetime):
        return format_timestamp(value)
    if isinstance(value, bytes):
        if isinstance(column.type, LargeBinary):
            return _embed(value, is_json=column.name != "context_id")
        return _format_id(column, value, service_ids) if column.type is Id else value.hex()
    if column.name in policy.json_texts:
        return _embed(value.encode(), is_json=True)
    if column.name in policy.secret_urls:
        url = urlsplit(value)
        return f"{url.scheme}://{url.netloc.rpartition('@')[2]}"
    return State(value).name.lower() if any(column is c for c in _EVENT_STATES) else value


def _format_id(column: Column[Any], value: bytes, service_ids: set[bytes]) -> str:
    """Return the public id, or the hex digits of an id that the API never shows."""
    if column.name in CLIENT_COLUMNS:
        return encode_id(Prefix.SERVICE if value in service_ids else Prefix.AGENT, value)
    if column.name == "entry_id" and record_type(column.table) == "audit_entry":
        return encode_id(Prefix.AUDIT, value)
    prefix = _PREFIXES.get(column.name)
    return value.hex() if prefix is None else encode_id(prefix, value)


def _embed(content: bytes, *, is_json: bool) -> Any:
    """Return JSON for copying byte for byte, so that numbers keep every digit. Else return text."""
    if is_json and _is_valid_json(content):
        return orjson.Fragment(content)
    return content.decode(errors="backslashreplace")


def _is_valid_json(content: bytes) -> bool:
    try:
        # Numbers are not converted, so they can have any size. `int` rejects NaN and Infinity.
        json.loads(content.decode(), parse_int=len, parse_float=len, parse_constant=int)
    except (ValueError, RecursionError):
        return False
    return True
