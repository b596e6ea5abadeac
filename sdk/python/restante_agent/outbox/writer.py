"""Insert an outbox row through the connection that the application already has."""

from __future__ import annotations

import inspect
import json
import re
import secrets
import time
import uuid
from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import Any, Unpack

from restante_agent import _json
from restante_agent._internal.checks import check_idempotency_key
from restante_agent._internal.handler_context import get_handler_context
from restante_agent._internal.tracebacks import hide_locals
from restante_agent.client import run_blocking
from restante_agent.errors import ConfigurationError, IdempotencyKeyReused, Problem
from restante_agent.outbox.schema import OUTBOX
from restante_agent.resources.publishing import fill_in_cause
from restante_agent.types import Publication, PublishOptions
from restante_agent.types.publishing import PublicationLike, build_publication, normalize_recipients

_INSERT = "INSERT INTO restante_outbox (idempotency_key, publication) VALUES ({}, {})"
_SELECT = "SELECT publication FROM restante_outbox WHERE idempotency_key = {}"
_INSERT_NOTHING = "INSERT INTO restante_outbox (publication) SELECT '' WHERE 1 = 0"
_SNAPSHOT_ISOLATION = "innodb_snapshot_isolation"
_LOCAL_SETTING = "restante.outbox"
_MYSQL_DUPLICATE_KEY = 1062
_MYSQL_UNKNOWN_SAVEPOINT = 1305
_POSTGRESQL_IDLE = 0
_MYSQL_NAMES = frozenset({"mysql", "mariadb", "pymysql", "MySQLdb", "aiomysql", "asyncmy"})
_AGENT_NAME = re.compile(r"[a-z][\w-]*")
_ASYNC_PACKAGES = frozenset({"aiomysql", "aiosqlite", "asyncmy", "asyncpg"})
_REMEDIES = {
    "django": "Make your changes and call enqueue inside `transaction.atomic()` for this database.",
    "sqlalchemy": "Use an engine without isolation_level='AUTOCOMMIT' or the driver's autocommit.",
    "psycopg": "Make your changes and call enqueue inside `connection.transaction()`.",
    "asyncpg": "Make your changes and call enqueue_async inside `connection.transaction()`.",
}


@hide_locals
def enqueue(
    connection: Any,
    publication: PublicationLike | str | bytes | Sequence[str] | None = None,
    payload: object = None,
    **fields: Unpack[PublishOptions],
) -> str:
    """Add a publication to the outbox, as part of the connection's transaction. It never commits.

    >>> paid = Publication(recipients=["billing"], payload={"type": "order.paid"})
    >>> enqueue(session, paid, idempotency_key="order-103-paid")
    >>> enqueue(session, "billing", {"order": 103}, type="order.paid")

    Args:
        connection: A SQLAlchemy `Session`, `scoped_session` or `Connection`, a Django connection,
            or a connection or cursor of sqlite3, psycopg, psycopg2, pg8000, PyMySQL, mysqlclient or
            mysql-connector.
        publication: The message, with its recipients. JSON text is stored unchanged.
            With `payload`, this is the recipients, as in `Client.publish`.
        payload: A JSON object. After a whole publication, a string here is the idempotency key.
        idempotency_key: 1 to 128 characters that identify the event. If the outbox already has
            the key with an equal publication, nothing is added. The default is the
            `idempotency_key` of a `Publication` or a dict, or else a new UUIDv7.
        **fields: Other fields of `Publication`.

    Returns:
        The row's idempotency key.

    Raises:
        ConfigurationError: The connection is in autocommit mode, and has no open transaction.
        IdempotencyKeyReused: The outbox has the key with a different publication.
        TypeError: The connection is async or not supported.
        ValueError: The key is invalid, JSON cannot represent the publication, or a `Publication`
            lacks its recipients.

    """
    key, text = _build_row(publication, payload, fields.pop("idempotency_key", None), {**fields})
    if _is_async(connection):
        raise TypeError(
            f"{type(connection).__name__} is async. Use `await enqueue_async(...)` instead."
        )
    if callable(getattr(connection, "cursor", None)):
        with closing(connection.cursor()) as cursor:
            run_blocking(_insert_once(cursor, key, text))
    elif hasattr(connection, "execute"):
        run_blocking(_insert_once(connection, key, text))
    else:
        raise TypeError(
            f"enqueue cannot use {type(connection).__name__}. Pass the session, connection or "
            "cursor of your transaction."
        )
    return key


@hide_locals
async def enqueue_async(
    connection: Any,
    publication: PublicationLike | str | bytes | Sequence[str] | None = None,
    payload: object = None,
    **fields: Unpack[PublishOptions],
) -> str:
    """Add a publication to the outbox like `enqueue`, through an async connection.

    `connection` is a SQLAlchemy `AsyncSession`, `async_scoped_session` or `AsyncConnection`, a
    connection of asyncpg, or an async connection or cursor of psycopg, aiosqlite, aiomysql, asyncmy
    or mysql-connector.
    """
    key, text = _build_row(publication, payload, fields.pop("idempotency_key", None), {**fields})
    is_pool = hasattr(connection, "acquire")  # A pool would commit the row by itself.
    can_execute = hasattr(connection, "execute") or hasattr(connection, "cursor")
    if is_pool or not (_is_async(connection) and can_execute):
        raise TypeError(
            f"enqueue_async cannot use {type(connection).__name__}. Pass the async session or "
            "connection of your transaction, or use `enqueue` for a blocking one."
        )
    if hasattr(connection, "execute"):
        await _insert_once(connection, key, text)
        return key
    cursor = await _resolve(connection.cursor())
    try:
        await _insert_once(cursor, key, text)
    finally:
        await _resolve(cursor.close())
    return key


async def _insert_once(target: Any, key: str, text: str) -> None:
    """Insert the row, or compare it with the stored one. A blocking target never suspends this."""
    await _require_transaction(target)
    # The second round is for a row that the relay has just removed, or that is newer than MySQL's
    # snapshot. Only a locking read sees the latter.
    for must_lock in (False, _is_mysql(target)):
        if await _try_insert(target, key, text):
            return
        query = await _build_locking_read(target) if must_lock else _SELECT
        if (stored := await _fetch_value(target, query, key)) is None:
            continue
        if _normalize(stored) == _normalize(text):
            return
        detail = (
            f"The outbox already has the idempotency_key {key!r} with a different publication. "
            "Repeat the first publication exactly, or give this one a new key."
        )
        raise IdempotencyKeyReused(
            Problem(slug="idempotency-key-reused", status=422, detail=detail)
        )
    raise ConfigurationError(
        f"The outbox rejects the row {key!r} as a duplicate, but shows no row with that key. Check "
        "the table's constraints and the sequence of its `id` column."
    )


async def _require_transaction(target: Any) -> None:
    """Raise ConfigurationError if the row would commit apart from the application's changes."""
    packages = _list_packages(target)
    if "sqlalchemy" in packages and hasattr(target, "get_bind"):
        target = await _resolve(target.connection())  # A session's statement could flush it.
    if await _commits_each_statement(target):
        remedy = next(
            (text for package, text in _REMEDIES.items() if package in packages),
            "Turn autocommit off, or execute BEGIN before you make your changes.",
        )
        raise ConfigurationError(
            "The connection commits each statement by itself (autocommit), so the outbox row would "
            f"not be part of your transaction. {remedy}"
        )


async def _commits_each_statement(target: Any) -> bool:
    """Ask the database, unless the driver is known to tell. An unknown driver is never trusted."""
    driver = await _find_driver(target)
    if _reports_transaction(driver):
        return False
    if _is_mysql(target):
        return not await _keeps_savepoint(target)
    if hasattr(driver, "in_transaction"):
        # Some libraries send BEGIN only with the first statement, and sqlite3 with the first write.
        await _execute(target, _INSERT_NOTHING)
        return not driver.in_transaction
    return not await _keeps_local_setting(target)


async def _find_driver(target: Any) -> Any:
    """Return the driver's own connection behind a cursor or a SQLAlchemy connection, if it shows."""
    packages = _list_packages(target)
    if "pg8000" in packages:  # Its cursors warn when they are asked for their connection.
        return target
    if "sqlalchemy" not in packages:
        return getattr(target, "connection", target)
    pooled = await target.get_raw_connection() if _is_async(target) else target.connection
    return pooled.driver_connection


def _reports_transaction(driver: Any) -> bool:
    """Return whether the driver says that a transaction is open, or starts with the next statement."""
    packages = _list_packages(driver)
    if packages & {"sqlite3", "aiosqlite"}:
        return bool(driver.in_transaction)
    if packages & {"psycopg", "psycopg2"}:
        return not driver.autocommit or driver.info.transaction_status != _POSTGRESQL_IDLE
    if "asyncpg" in packages:
        return bool(driver.is_in_transaction())
    return hasattr(driver, "get_autocommit") and not driver.get_autocommit()


async def _keeps_savepoint(target: Any) -> bool:
    """Return whether MySQL has an open transaction."""
    await _execute(target, "SAVEPOINT restante_outbox")
    try:
        await _execute(target, "RELEASE SAVEPOINT restante_outbox")
    except Exception as error:
        if _find_mysql_code(error) != _MYSQL_UNKNOWN_SAVEPOINT:
            raise
        return False
    return True


async def _keeps_local_setting(target: Any) -> bool:
    """Return whether PostgreSQL has an open transaction. A local setting ends with its transaction."""
    await _fetch_value(target, "SELECT set_config({}, 'on', true)", _LOCAL_SETTING)
    return bool(await _fetch_value(target, "SELECT current_setting({}) = 'on'", _LOCAL_SETTING))


def _find_mysql_code(error: Exception) -> object:
    """Return the number of a MySQL error. Drivers have it in `errno` or as the first argument."""
    original = getattr(error, "orig", error)
    return getattr(original, "errno", None) or next(iter(original.args), None)


async def _build_locking_read(target: Any) -> str:
    """Return MySQL's query for the newest row. MariaDB's snapshot isolation would refuse it."""
    query = f"{_SELECT} LOCK IN SHARE MODE"
    if await _fetch_value(target, "SHOW VARIABLES WHERE Variable_name = {}", _SNAPSHOT_ISOLATION):
        return f"SET STATEMENT {_SNAPSHOT_ISOLATION} = OFF FOR {query}"
    return query


async def _try_insert(target: Any, key: str, text: str) -> bool:
    """Insert the row. If its key exists, return False and leave the transaction usable."""
    if not _is_mysql(target):
        result = await _execute(target, _INSERT + " ON CONFLICT DO NOTHING", key, text)
        return bool(result == "INSERT 0 1" if isinstance(result, str) else result.rowcount == 1)
    try:
        await _execute(target, _INSERT, key, text)
    except Exception as error:
        # A SQLAlchemy session first flushes the application's own rows, which can fail too.
        is_ours = OUTBOX in (getattr(error, "statement", None) or _INSERT)
        if not is_ours or _find_mysql_code(error) != _MYSQL_DUPLICATE_KEY:
            raise
        return False
    return True


async def _fetch_value(target: Any, query: str, key: str) -> Any:
    """Return the first column of a query's first row, or None if it has no rows."""
    if "asyncpg" in _list_packages(target):
        return await target.fetchval(query.format("$1"), key)
    result = await _execute(target, query, key)
    for row in await _resolve(result.fetchall()):
        if isinstance(row, Mapping):
            return next(iter(row.values()))
        return row if isinstance(row, str) else row[0]
    return None


async def _execute(target: Any, statement: str, *values: str) -> Any:
    """Run a statement with the library's placeholders. Return its cursor, or asyncpg's status."""
    packages = _list_packages(target)
    if "sqlalchemy" in packages:
        import sqlalchemy  # noqa: PLC0415 - only applications that use it have it

        clause = sqlalchemy.text(statement.format(":v0", ":v1"))
        return await _resolve(target.execute(clause, {f"v{n}": v for n, v in enumerate(values)}))
    if "asyncpg" in packages:
        return await target.execute(statement.format("$1", "$2"), *values)
    mark = "?" if packages & {"sqlite3", "aiosqlite"} else "%s"
    result = await _resolve(target.execute(statement.format(mark, mark), values))
    return target if hasattr(target, "fetchall") else result


async def _resolve(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


def _normalize(publication: str | bytes) -> object:
    """Return a value that is equal for publications that differ only in layout or in their cause."""
    try:
        # In tuples, numbers keep their digits, and 1 is not equal to true.
        fields = json.loads(publication, parse_int=lambda n: (n,), parse_float=lambda n: (n,))
        return {**fields, "causation_id": None, "idempotency_key": None}
    except (ValueError, TypeError, RecursionError):
        return publication


def _generate_uuid7() -> uuid.UUID:
    """Return a UUID that sorts by time, also within a millisecond (RFC 9562, 5.7 and 6.2)."""
    milliseconds, nanoseconds = divmod(time.time_ns(), 1_000_000)
    high = milliseconds << 16 | 7 << 12 | nanoseconds * 4096 // 1_000_000
    return uuid.UUID(int=high << 64 | 0b10 << 62 | secrets.randbits(62))


def _is_mysql(target: Any) -> bool:
    names = _list_packages(target)
    if "sqlalchemy" in names:
        names = {(target.get_bind() if hasattr(target, "get_bind") else target).dialect.name}
    elif "django" in names:
        names = {target.db.vendor}
    return bool(names & _MYSQL_NAMES)


def _list_packages(target: object) -> set[str]:
    """Return the packages that define an object's class and its bases, without importing them."""
    return {kind.__module__.partition(".")[0] for kind in target.__class__.__mro__}


def _is_async(connection: object) -> bool:
    methods = (getattr(connection, name, None) for name in ("execute", "cursor"))
    return any(map(inspect.iscoroutinefunction, methods)) or bool(
        _list_packages(connection) & _ASYNC_PACKAGES
    )


def _build_row(
    publication: object, payload: object, key: object, fields: Mapping[str, Any]
) -> tuple[str, str]:
    """Return the row's idempotency key and JSON text."""
    is_name = isinstance(publication, str) and _AGENT_NAME.fullmatch(publication)
    if key is None and not (fields or is_name or isinstance(payload, Mapping)):
        key, payload = payload, None
    if payload is not None or fields or is_name:
        publication = build_publication(publication, payload, fields)
    if isinstance(publication, Publication):
        if not publication.recipients:
            raise ValueError("A Publication for the outbox needs recipients. Set recipients=.")
        publication = fill_in_cause([publication], get_handler_context().causation_id)[0].as_json()
    if isinstance(publication, Mapping):
        key = publication.get("idempotency_key") if key is None else key
        publication = _json.dumps(
            _json.to_json_value(normalize_recipients(publication), "publication")
        )
    if isinstance(publication, bytes):
        publication = publication.decode()
    if not isinstance(publication, str):
        raise TypeError(
            f"publication must be a Publication, a dict or JSON text, not "
            f"{type(publication).__name__}."
        )
    key = str(_generate_uuid7()) if key is None else key
    check_idempotency_key(key, ValueError)
    return str(key), publication
