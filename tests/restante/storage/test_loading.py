"""Converted columns, and the helpers that load and count rows."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import literal, null, select, type_coerce

from restante.errors import NotFound
from restante.models.accounts import Tenant
from restante.models.types import ConvertedText, as_stored, ascii_text, enum_text, json_list
from restante.permissions.roles import Role
from restante.storage.loading import count_rows, get_or_raise
from restante.storage.statements import CompiledStatement
from restante.storage.transaction import Database
from tests.support.factories import make_tenant


def read(database: Database, column: Any) -> Any:
    return database.run(lambda session: session.scalar(select(column)))


def test_values_are_converted_in_both_directions(database: Database) -> None:
    assert read(database, literal(Role.OPERATOR, enum_text(Role, 16))) is Role.OPERATOR
    assert read(database, literal(("é", "\ud800"), json_list())) == ("é", "\ud800")
    assert read(database, type_coerce(null(), json_list())) is None
    assert read(database, type_coerce(null(), json_list(if_null=()))) == ()


def test_cached_statements_keep_their_own_conversion(database: Database) -> None:
    for load, expected in ((str.upper, "AB"), (str.title, "Ab")):
        assert read(database, literal("ab", ConvertedText(ascii_text(2), load))) == expected


def test_missing_row_is_not_found(database: Database) -> None:
    with pytest.raises(NotFound):
        database.run(lambda session: get_or_raise(session, select(Tenant)))


def test_count_stops_at_the_limit(database: Database) -> None:
    for _ in range(3):
        make_tenant(database)
    query = select(Tenant.tenant_id)
    assert database.run(lambda s: (count_rows(s, query), count_rows(s, query.limit(2)))) == (3, 2)


def test_compiled_statement_needs_columns_as_stored() -> None:
    column = type_coerce(Tenant.name, json_list()).label("name")
    with pytest.raises(TypeError, match="cannot convert"):
        CompiledStatement(select(column))
    CompiledStatement(select(as_stored(column)))
