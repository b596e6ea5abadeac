"""Compare the tables in a live database with `schema`. The checks read no rows and write nothing."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from sqlalchemy.types import NullType

from restante_agent._internal.logs import log
from restante_agent.outbox import schema
from restante_agent.outbox.database import Database, DatabaseMisconfigured
from restante_agent.outbox.schema import (
    MYSQL,
    MYSQL_EMPTY_EXPRESSION,
    OUTBOX,
    POISON,
    POSTGRESQL,
    SQLITE,
    Column,
)

_INDEXES = "The relay's indexes exist"
_FIND_UNSAFE_STORAGE = {
    POSTGRESQL: "SELECT 'SET LOGGED' FROM pg_class "
    "WHERE oid = to_regclass(:table) AND relpersistence <> 'p'",
    MYSQL: "SELECT 'ENGINE=InnoDB' FROM information_schema.tables "
    "WHERE table_schema = DATABASE() AND table_name = :table AND engine <> 'InnoDB'",
}
"""Queries that return the remedy for a table that ignores a rollback or loses rows in a crash."""
_FIND_NARROW_COLUMNS = (
    "SELECT column_name, character_set_name FROM information_schema.columns "
    "WHERE table_schema = DATABASE() AND table_name = :table AND character_set_name <> 'utf8mb4'"
)
_FIND_DEFAULTS = (
    "SELECT column_name, column_default FROM information_schema.columns "
    "WHERE table_schema = DATABASE() AND table_name = :table"
)


class Check(NamedTuple):
    """The result of a check. It has passed if `problems` is empty."""

    name: str
    problems: list[str]


def check_schema(database: Database) -> list[Check]:
    """Check both tables. Each problem names its remedy.

    Raises:
        RestanteError: The database is unavailable, or its URL is wrong.

    """
    checks = [
        (f"{OUTBOX} has the right columns and types", OUTBOX, _check_table),
        ("idempotency_key is UNIQUE", OUTBOX, _check_unique_key),
        (_INDEXES, OUTBOX, _check_indexes),
        (f"{POISON} has the right columns and types", POISON, _check_table),
    ]
    missing = {
        table: [f"{table} does not exist in {database.name}. Run `restante-agent outbox init`."]
        for table in database.find_missing_tables()
    }
    return [
        Check(name, missing.get(table) or list(find_problems(database, table)))
        for name, table, find_problems in checks
    ]


def require_passed(checks: Iterable[Check]) -> None:
    """Raise DatabaseMisconfigured with the problems of the checks, if they have any."""
    if problems := [problem for check in checks for problem in check.problems]:
        raise DatabaseMisconfigured(" ".join(problems))


def check_before_relaying(database: Database) -> None:
    """Raise DatabaseMisconfigured unless the tables are safe to relay. Warn if they are only slow."""
    database.require_tables()
    checks = {check.name: check for check in check_schema(database)}
    for problem in checks.pop(_INDEXES).problems:
        log.warning("%s", problem)
    require_passed(checks.values())


def _load_columns(database: Database, table: str) -> dict[str, Any]:
    with database.reflect() as inspector:
        found = {column["name"]: column for column in inspector.get_columns(table)}
    if database.dialect is MYSQL:  # SQLAlchemy misses a default with nested calls on MariaDB.
        for name, default in database.fetch(_FIND_DEFAULTS, table=table):
            found[name]["default"] = found[name]["default"] or default
    return found


def _check_table(database: Database, table: str) -> Iterator[str]:
    found = _load_columns(database, table)
    with database.reflect() as inspector:
        primary_key = inspector.get_pk_constraint(table)["constrained_columns"]
    for column in schema.list_columns(database.dialect)[table]:
        if (actual := found.pop(column.name, None)) is None:
            init = "`restante-agent outbox init` or " if column.name in schema.ADDED_COLUMNS else ""
            yield (
                f"{table}.{column.name} is missing. Run {init}`ALTER TABLE {table} ADD {column}`."
            )
            continue
        is_untyped = isinstance(actual["type"], NullType)
        type_name = "unknown" if is_untyped else actual["type"].compile(inspector.dialect)
        if _simplify_type(type_name) != _simplify_type(column.type):
            difference: str | None = f"has the type {type_name}"
        elif column.name == "id":
            is_serial = primary_key == ["id"] and _has_increasing_ids(database, table, actual)
            difference = None if is_serial else "is not a primary key that counts up"
        else:
            difference = _compare_options(column, actual)
        if difference:
            yield f"{table}.{column.name} {difference}. Define it as `{column}`."
    for name, extra in found.items():
        if not (extra["nullable"] or extra["default"] or extra.get("identity")):
            yield f"{table}.{name} is required, but nothing fills it. Give it a default, or drop it."
    unique_columns = {"id", "idempotency_key"} if table == OUTBOX else {"id"}
    for index in _list_indexes(database, table):
        if index.is_unique and unique_columns.isdisjoint(index.columns):
            yield f"The UNIQUE index {index.name} on {table} rejects valid rows. Drop it."
    yield from _check_storage(database, table)


def _check_storage(database: Database, table: str) -> Iterator[str]:
    if database.dialect is MYSQL:
        for name, charset in database.fetch(_FIND_NARROW_COLUMNS, table=table):
            yield f"{table}.{name} has the CHARACTER SET {charset}. Change it to utf8mb4."
    if query := _FIND_UNSAFE_STORAGE.get(database.dialect):
        for (remedy,) in database.fetch(query, table=table):
            yield f"{table} does not keep transactions safely. Run `ALTER TABLE {table} {remedy}`."


def _simplify_type(name: str) -> str:
    """Return a type without its collation, and without MariaDB's display width for integers."""
    name = re.split(r" (?:COLLATE|CHARACTER SET|/\*)", name)[0]
    return name.partition("(")[0] if "INT" in name else name


def _has_increasing_ids(database: Database, table: str, actual: Mapping[str, Any]) -> bool:
    if database.dialect is SQLITE:
        query = "SELECT 1 FROM sqlite_master WHERE name = :table AND sql LIKE '%AUTOINCREMENT%'"
        return bool(database.fetch(query, table=table))
    # With a cache, each PostgreSQL session has its own range of ids.
    return bool(actual.get("autoincrement")) and actual.get("identity", {}).get("cache", 1) == 1


def _compare_options(column: Column, actual: Mapping[str, Any]) -> str | None:
    """Describe how a column's NOT NULL or default differs from its definition, or return None."""
    if actual["nullable"] == column.is_required:
        return "allows NULL" if column.is_required else "does not allow NULL"
    default = (actual["default"] or "NULL").partition("::")[0]
    if default == MYSQL_EMPTY_EXPRESSION:
        default = "''"
    expected = column.default or "NULL"
    if expected.startswith("("):  # Each database rewrites an expression in its own way.
        return "has no default" if default == "NULL" else None
    return None if default.strip("'") == expected.strip("'") else f"has the default {default}"


class _Index(NamedTuple):
    """An index or a UNIQUE constraint. `condition` is the WHERE clause of a partial index."""

    name: str | None
    columns: tuple[str | None, ...]
    is_unique: bool
    condition: str


def _list_indexes(database: Database, table: str) -> Iterator[_Index]:
    """Yield the table's indexes, except those that are invalid or cover only a column's prefix."""
    with database.reflect() as inspector:
        indexes = inspector.get_indexes(table, include_auto_indexes=True)
    for index in indexes:
        options = {
            name.partition("_")[2]: value
            for name, value in index.get("dialect_options", {}).items()
        }
        if not options.get("length") and not _is_invalid(database, index["name"]):
            condition = re.sub(r'[()"]', "", str(options.get("where", ""))).lower()
            yield _Index(index["name"], tuple(index["column_names"]), index["unique"], condition)


def _is_invalid(database: Database, index: str | None) -> bool:
    """Return whether PostgreSQL failed to build an index, or checks it only at the commit."""
    query = (
        "SELECT 1 FROM pg_index WHERE indexrelid = to_regclass(quote_ident(:index)) "
        "AND NOT (indisvalid AND indimmediate)"
    )
    return database.dialect is POSTGRESQL and bool(database.fetch(query, index=index))


def _check_unique_key(database: Database, table: str) -> Iterator[str]:
    if not any(
        index.columns == ("idempotency_key",) and index.is_unique and not index.condition
        for index in _list_indexes(database, table)
    ):
        yield (
            f"{table} has no UNIQUE key on all of idempotency_key and nothing else. Run "
            f"`CREATE UNIQUE INDEX {table}_unique_key ON {table} (idempotency_key)`."
        )
        return
    # The union compares its values with the column's collation.
    variants = database.fetch(
        f"SELECT idempotency_key FROM {table} WHERE 1 = 0 "  # noqa: S608 - a constant
        "UNION SELECT 'a' UNION SELECT 'A' UNION SELECT 'a '"
    )
    if len(variants) < 3:
        yield (
            f"{table}.idempotency_key ignores case or trailing spaces, so different keys can "
            f"collide. Give it the type `{database.dialect.key_type}`."
        )


def _check_indexes(database: Database, table: str) -> Iterator[str]:
    indexes = list(_list_indexes(database, table))
    for columns in schema.INDEXES:
        name = f"{table}_{columns[0]}"
        if not any(
            index.columns == columns
            and index.condition in ("", f"{columns[0]} is not null")
            and (index.name == name or database.dialect is not MYSQL)  # FORCE INDEX needs the name.
            for index in indexes
        ):
            statement = schema.build_index(database.dialect, table, columns)
            yield f"The index {name} is missing or different. Drop it if it exists, and run `{statement}`."
