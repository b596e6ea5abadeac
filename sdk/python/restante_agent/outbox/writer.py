"""Insert an outbox row through the connection that the application already has."""

from __future__ import annotations

import inspect
import re
import uuid
from collections.abc import Mapping
from contextlib import closing
from typing import Any

from restante_agent import jsontext
from restante_agent.api_types.publishing import Publication
from restante_agent.handler_context import get_handler_context
from restante_agent.outbox.schema import MAX_KEY_LENGTH
from restante_agent.protocol.calls.publishing import fill_in_cause

_INSERT = "INSERT INTO restante_outbox (idempotency_key, publication) VALUES "
_VALID_KEY = re.compile(rf"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]{{1,{MAX_KEY_LENGTH}}}")
_ASYNC_PACKAGES = frozenset({"aiomysql", "aiosqlite", "asyncmy", "asyncpg"})


def enqueue(
    connection: Any,
    publication: Publication | Mapping[str, Any] | str | bytes,
    idempotency_key: str | None = None,
) -> str:
    """Add a publication to the outbox, as part of the connection's transaction. It never commits.

    >>> paid = Publication(project="shop", recipients=["billing"], payload={"type": "order.paid"})
    >>> enqueue(session, paid, idempotency_key="order-103-paid")

    Args:
        connection: A SQLAlchemy `Session`, `scoped_session` or `Connection`, a Django connection,
            or a connection or cursor of sqlite3, psycopg, psycopg2, PyMySQL or mysqlclient.
        publication: The message, with its project and recipients. JSON text is stored unchanged.
        idempotency_key: 1 to 128 characters that are unique in the outbox. A repeated key raises
            your driver's integrity error. The default is the `idempotency_key` of a `Publication`
            or a dict, or else a random key.

    Returns:
        The row's idempotency key.

    Raises:
        TypeError: The connection is async or not supported.
        ValueError: The key is invalid, JSON cannot represent the publication, or a `Publication`
            lacks its project or recipients.

    """
    key, text = _build_row(publication, idempotency_key)
    if _is_async(connection):
        raise TypeError(
            f"{type(connection).__name__} is async. Use `await enqueue_async(...)` instead."
        )
    if callable(getattr(connection, "cursor", None)):
        with closing(connection.cursor()) as cursor:
            _execute(cursor, key, text)
    elif hasattr(connection, "execute"):
        _execute(connection, key, text)
    else:
        raise TypeError(
            f"enqueue cannot use {type(connection).__name__}. Pass the session, connection or "
            "cursor of your transaction."
        )
    return key


async def enqueue_async(
    connection: Any,
    publication: Publication | Mapping[str, Any] | str | bytes,
    idempotency_key: str | None = None,
) -> str:
    """Add a publication to the outbox like `enqueue`, through an async connection.

    `connection` is a SQLAlchemy `AsyncSession`, `async_scoped_session` or `AsyncConnection`, a
    connection of asyncpg, or an async connection or cursor of psycopg or aiosqlite.
    """
    key, text = _build_row(publication, idempotency_key)
    is_pool = hasattr(connection, "acquire")  # A pool would commit the row by itself.
    if is_pool or not (_is_async(connection) and hasattr(connection, "execute")):
        raise TypeError(
            f"enqueue_async cannot use {type(connection).__name__}. Pass the async session or "
            "connection of your transaction, or use `enqueue` for a blocking one."
        )
    await _execute(connection, key, text)
    return key


def _execute(target: Any, key: str, text: str) -> Any:
    """Run the INSERT with the placeholders that the target's library expects."""
    packages = _list_packages(target)
    if "sqlalchemy" in packages:
        import sqlalchemy  # noqa: PLC0415 - only applications that use it have it

        return target.execute(
            sqlalchemy.text(_INSERT + "(:key, :text)"), {"key": key, "text": text}
        )
    if "asyncpg" in packages:
        return target.execute(_INSERT + "($1, $2)", key, text)
    placeholders = "(?, ?)" if packages & {"sqlite3", "aiosqlite"} else "(%s, %s)"
    return target.execute(_INSERT + placeholders, (key, text))


def _list_packages(target: object) -> set[str]:
    """Return the packages that define an object's class and its bases, without importing them."""
    return {kind.__module__.partition(".")[0] for kind in target.__class__.__mro__}


def _is_async(connection: object) -> bool:
    return inspect.iscoroutinefunction(getattr(connection, "execute", None)) or bool(
        _list_packages(connection) & _ASYNC_PACKAGES
    )


def _build_row(publication: object, key: object) -> tuple[str, str]:
    """Return the row's idempotency key and JSON text."""
    if isinstance(publication, Publication):
        if not publication.project or not publication.recipients:
            raise ValueError("A Publication for the outbox needs a project and recipients.")
        publication = fill_in_cause([publication], get_handler_context().causation_id)[0].as_json()
    if isinstance(publication, Mapping):
        key = publication.get("idempotency_key") if key is None else key
        publication = jsontext.dumps(jsontext.to_json_value(publication, "publication"))
    if isinstance(publication, bytes):
        publication = publication.decode()
    if not isinstance(publication, str):
        raise TypeError(
            f"publication must be a Publication, a dict or JSON text, not "
            f"{type(publication).__name__}."
        )
    key = str(uuid.uuid4()) if key is None else key
    if not isinstance(key, str) or not _VALID_KEY.fullmatch(key):
        raise ValueError(
            f"idempotency_key must be a string of 1 to {MAX_KEY_LENGTH} characters without "
            f"control characters, not {key!r:.200}."
        )
    return key, publication
