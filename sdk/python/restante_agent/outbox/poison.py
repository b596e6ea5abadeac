"""The poison table (dead-letter queue): rows that the server has refused, or that keep failing.

Nothing deletes a poison row. A replay copies it back to the outbox and sets its `replayed_at`.
Dismissing it sets its `dismissed_at`.
"""

# ruff: noqa: S608 - statements interpolate only constants

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import text

from restante_agent._json import dumps, escape_controls, loads_keeping_numbers
from restante_agent.errors import ConfigurationError, InsufficientScope, RestanteError
from restante_agent.outbox.database import Database, InvalidRowText, to_bytes, to_datetime
from restante_agent.outbox.schema import IS_UNRESOLVED

MAX_ERROR_LENGTH = 2000


class PoisonRow(NamedTuple):
    """A poison row without its publication. `status` is the HTTP status, or 0 for no response."""

    id: int
    idempotency_key: str
    status: int
    error: str
    created_at: datetime
    failed_at: datetime
    replayed_at: datetime | None
    dismissed_at: datetime | None


def count_failure(database: Database, row_id: int, message: str) -> int:
    """Record a failure that a row has caused. Return its attempts, or 0 if it has left the queue."""
    unsent = "WHERE id = :id AND sent_at IS NULL"
    database.execute(
        f"UPDATE {database.outbox} SET attempts = attempts + 1, last_error = :error {unsent}",
        id=row_id,
        error=_to_ascii(message),
    )
    rows = database.fetch(f"SELECT attempts FROM {database.outbox} {unsent}", id=row_id)
    return rows[0].attempts if rows else 0


def move_to_poison(database: Database, row_id: int, status: int, message: str) -> bool:
    """Move an outbox row to the poison table. Return False if another relay has dealt with it."""
    try:
        return _move(database, id=row_id, status=status, error=message)
    except InvalidRowText:  # The database's encoding lacks a character of the message.
        return _move(database, id=row_id, status=status, error=_to_ascii(message))


def _to_ascii(message: str) -> str:
    return message.encode("ascii", "backslashreplace").decode()


def _move(database: Database, **values: object) -> bool:
    with database.transaction() as connection:
        lock = (
            f"UPDATE {database.outbox} SET leased_until = NULL WHERE id = :id AND sent_at IS NULL"
        )
        if not connection.execute(text(lock), values).rowcount:
            return False
        copy = (
            f"INSERT INTO {database.poison} (outbox_id, idempotency_key, publication, created_at, "
            "status, error) SELECT id, idempotency_key, publication, created_at, :status, :error "
            f"FROM {database.outbox} WHERE id = :id"
        )
        connection.execute(text(copy), values)
        connection.execute(text(f"DELETE FROM {database.outbox} WHERE id = :id"), values)
    return True


def describe_error(error: RestanteError) -> str:
    """Return the error as one line of limited length that every database can store."""
    if isinstance(error, InsufficientScope) and error.required_scope:
        # The server advises requesting the scope, but a relay already requests all that it may.
        detail = (
            f"The relay's agent or service lacks the scope {error.required_scope}. Check the "
            "row's project, grant the scope, and then run `restante-agent outbox replay`."
        )
        error = InsufficientScope(replace(error.problem, detail=detail))
    message = escape_controls(error)
    half = MAX_ERROR_LENGTH // 2  # The end has the problem type and the request id.
    return (
        message if len(message) <= MAX_ERROR_LENGTH else f"{message[:half]} ... {message[-half:]}"
    )


def list_poison(
    database: Database, *, include_resolved: bool = False, last: int | None = None
) -> list[PoisonRow]:
    """Return all poison rows, or the `last` few, in the order in which they entered the outbox."""
    query = (
        f"SELECT {', '.join(PoisonRow._fields)} FROM {database.poison} "
        f"{'' if include_resolved else f'WHERE {IS_UNRESOLVED}'} ORDER BY outbox_id DESC, id DESC"
    )
    if last is not None:
        query += f" LIMIT {last:d}"
    try:
        rows = database.fetch(query)
    except InvalidRowText:
        key = "idempotency_key"
        rows = database.fetch(query.replace(key, f"{database.dialect.raw.format(key)} AS {key}"))
    return [
        PoisonRow(
            row.id,
            to_bytes(row.idempotency_key).decode(errors="backslashreplace"),
            row.status,
            row.error,
            to_datetime(row.created_at),
            to_datetime(row.failed_at),
            row.replayed_at and to_datetime(row.replayed_at),
            row.dismissed_at and to_datetime(row.dismissed_at),
        )
        for row in reversed(rows)
    ]


def replay(
    database: Database, keys: Collection[str] = (), *, recipients: Sequence[str] = ()
) -> Iterator[tuple[str, bool]]:
    """Queue poison rows again with their original keys: all of them, or those with these keys.

    A dismissed row is queued only if `keys` names it. `recipients` replace those of each row.

    Yields:
        Each row's key, and whether it was queued. If the application has used the key again, the
        newer row stands, and the older one is only marked.

    Raises:
        ConfigurationError: No poison row has one of the keys, or a row that should get
            `recipients` is not a JSON object. Nothing was replayed.

    """
    rows, wanted = list_poison(database, include_resolved=bool(keys)), set(keys)
    _require_keys(rows, wanted)
    mark = (
        f"UPDATE {database.poison} SET replayed_at = {database.dialect.now} "
        "WHERE id = :id AND replayed_at IS NULL"
    )
    find = (
        f"SELECT 1 FROM {database.outbox} JOIN {database.poison} AS p USING (idempotency_key) "
        "WHERE p.id = :id"
    )
    copy = (
        f"INSERT INTO {database.outbox} (idempotency_key, publication) "
        f"SELECT idempotency_key, {':publication' if recipients else 'publication'} "
        f"FROM {database.poison} WHERE id = :id"
    )
    newest = {row.idempotency_key: row for row in rows}
    readdressed = {
        key: _readdress(database, newest[key], recipients) for key in wanted or newest if recipients
    }
    # A key's older rows come last, and then find its newest row in the outbox.
    for row in sorted(rows, key=lambda row: row is not newest[row.idempotency_key]):
        if wanted and row.idempotency_key not in wanted:
            continue
        with database.transaction() as connection:
            if not connection.execute(text(mark), {"id": row.id}).rowcount:
                continue
            if is_queued := not connection.execute(text(find), {"id": row.id}).all():
                values = {"id": row.id, "publication": readdressed.get(row.idempotency_key)}
                connection.execute(text(copy), values)
        yield row.idempotency_key, is_queued


def _readdress(database: Database, row: PoisonRow, recipients: Sequence[str]) -> str:
    """Return a poison row's publication with other recipients. Numbers keep their digits."""
    query = f"SELECT publication FROM {database.poison} WHERE id = :id"
    try:
        (stored,) = database.fetch(query, id=row.id)
        fields = loads_keeping_numbers(stored.publication)
        return dumps({**fields, "recipients": list(recipients)}).decode()
    except (InvalidRowText, TypeError, ValueError) as error:
        raise ConfigurationError(
            f"The row {row.idempotency_key!r} is not a JSON object, so nothing was changed. "
            "Enqueue a corrected event with the same key."
        ) from error


def dismiss(database: Database, keys: Collection[str]) -> list[str]:
    """Mark the poison rows with these keys as not to be sent, and return the key of each.

    Raises:
        ConfigurationError: No poison row has one of the keys. Nothing was dismissed.

    """
    rows, wanted = list_poison(database, include_resolved=True), set(keys)
    _require_keys(rows, wanted)
    mark = (
        f"UPDATE {database.poison} SET dismissed_at = {database.dialect.now} "
        f"WHERE id = :id AND {IS_UNRESOLVED}"
    )
    named = [row for row in rows if row.idempotency_key in wanted]
    return [row.idempotency_key for row in named if database.execute(mark, id=row.id)]


def _require_keys(rows: list[PoisonRow], keys: set[str]) -> None:
    if unknown := keys - {row.idempotency_key for row in rows}:
        raise ConfigurationError(
            f"No poison row has the key {min(unknown)!r}, so nothing was changed. List the keys "
            "with `restante-agent outbox failed`."
        )
