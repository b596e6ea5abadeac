"""Test that loaders convert values, and that every loader's columns fit its dataclass."""

from __future__ import annotations

import pkgutil
from dataclasses import MISSING, dataclass, fields
from datetime import datetime
from importlib import import_module
from types import NoneType
from typing import Any, get_args, get_type_hints

import pytest
from sqlalchemy import TypeDecorator, insert, select, update

import restante
from restante.errors import NotFound
from restante.ids import Prefix
from restante.models import metadata
from restante.models.sources import Scheme, Source
from restante.models.types import ConvertedType
from restante.storage.loading import RowLoader, as_public_id, count_rows, fetch_one
from restante.storage.statements import CompiledStatement
from restante.storage.transaction import Database

ID = b"\xab" * 16
AT = datetime(2026, 1, 2)

PASSED_TO_BUILD = {
    "AssignmentSummary": {"project"},
    "DeviceRequest": {"agent_name"},
    "MemoryKeyInfo": {"project"},
    "Passkey": {"credential"},
    "Room": {"project"},
    "SignedIn": {"operator", "in_sudo_mode", "is_only_member"},
}
"""The fields that have neither a column nor a default."""


@dataclass
class Example:
    id: bytes
    tenant: str
    scheme: Scheme
    name: dict[str, int]
    recipients: tuple[str, ...]
    types: tuple[str, ...] | None
    patterns: tuple[str, ...]
    note: str = ""


EXAMPLES = RowLoader(
    Example,
    Source.__table__,
    tenant=as_public_id(Source.tenant_id, Prefix.TENANT),
    patterns=Source.types,
)


@pytest.fixture
def stored(database: Database) -> Database:
    statement = insert(Source).values(
        source_id=ID,
        tenant_id=ID,
        project_id=ID,
        name='{"a": 1}',
        recipients='["x", "é"]',
        scheme="github",
        created_at=AT,
        updated_at=AT,
    )
    database.run(lambda session: session.execute(statement))
    return database


def test_values_are_converted_to_the_types_of_their_fields(stored: Database) -> None:
    (found,) = stored.run(lambda session: EXAMPLES.all(session, EXAMPLES.select()))
    assert found == Example(ID, f"ten_{ID.hex()}", Scheme.GITHUB, {"a": 1}, ("x", "é"), None, ())
    assert found.scheme is Scheme.GITHUB


def test_stored_json_with_a_lone_surrogate_stays_readable(stored: Database) -> None:
    stored.run(lambda session: session.execute(update(Source).values(name=r'{"\ud800": 1}')))
    found = stored.run(lambda session: EXAMPLES.one(session, EXAMPLES.select()))
    assert found.name == {"\ud800": 1}


def test_build_takes_values_and_ignores_extra_columns(stored: Database) -> None:
    row = stored.run(lambda session: fetch_one(session, EXAMPLES.select(Source.created_at)))
    assert (EXAMPLES.build(row, note="given").note, row.created_at) == ("given", AT)


def test_cached_statements_keep_their_own_conversion(stored: Database) -> None:
    for prefix in (Prefix.TENANT, Prefix.SOURCE):
        query = select(as_public_id(Source.source_id, prefix))
        assert stored.run(lambda s, query=query: fetch_one(s, query)) == (f"{prefix}_{ID.hex()}",)


def test_missing_row_is_none_or_not_found(database: Database) -> None:
    assert database.run(lambda session: EXAMPLES.first(session, EXAMPLES.select())) is None
    with pytest.raises(NotFound):
        database.run(lambda session: EXAMPLES.one(session, EXAMPLES.select()))


def test_count_stops_at_the_limit(stored: Database) -> None:
    counts = stored.run(
        lambda s: [count_rows(s, select(Source.__table__).limit(n)) for n in (0, 1, 2)]
    )
    assert counts == [0, 1, 1]


def test_compiled_statement_rejects_converted_columns() -> None:
    for query in (EXAMPLES.select(), select(EXAMPLES.select().subquery())):
        with pytest.raises(TypeError, match="cannot convert"):
            CompiledStatement(query)


def test_tables_do_not_convert_values() -> None:
    """Exports, copies, bulk inserts and compiled statements all rely on the stored values."""
    columns = [column for table in metadata.sorted_tables for column in table.c]
    assert [str(column) for column in columns if isinstance(column.type, TypeDecorator)] == []


def find_loaders() -> list[RowLoader[Any]]:
    found = pkgutil.walk_packages(restante.__path__, "restante.")
    values = (value for module in found for value in vars(import_module(module.name)).values())
    return list(dict.fromkeys(value for value in values if isinstance(value, RowLoader)))


@pytest.mark.parametrize("loader", find_loaders(), ids=lambda loader: loader.cls.__name__)
def test_loader_fills_every_field_with_its_type(loader: RowLoader[Any]) -> None:
    required = {field.name for field in fields(loader.cls) if field.default is MISSING}
    missing = required - {column.name for column in loader.columns}
    assert missing == PASSED_TO_BUILD.get(loader.cls.__name__, set())
    annotations = get_type_hints(loader.cls)
    for column in loader.columns:
        allowed = get_args(annotations[column.name]) or (annotations[column.name],)
        may_be_none = any(getattr(base, "nullable", False) for base in column.base_columns)
        if isinstance(column.type, ConvertedType):
            may_be_none = column.element.clause.nullable and column.type.if_null is None
        else:
            assert column.type.python_type in allowed, column.name
        assert NoneType in allowed or not may_be_none, column.name
