"""Test that database errors, which are logged, contain no parameter values."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy import insert
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.ids import new_id
from restante.models.coordination import RoomPost
from restante.storage.clock import database_now
from restante.storage.mysql.batch import redact_sql
from restante.storage.statements import BulkInsert
from tests.support.databases.per_worker import TestDatabase

SECRET = "of somebody's payload"
COLUMNS = ("room_id", "number", "post_id", "author", "content", "created_at")


def row(session: Session) -> tuple[Any, ...]:
    return None, 1, new_id(), SECRET, SECRET.encode(), database_now(session)


def by_core(session: Session) -> None:
    values = dict(zip(COLUMNS, row(session), strict=True))
    session.execute(insert(RoomPost).values(values))


def as_text(session: Session) -> None:
    BulkInsert(RoomPost, *COLUMNS).defer(session, [row(session)])
    session.connection()


@pytest.mark.parametrize("write", [by_core, as_text])
def test_error_message_omits_values(
    database: TestDatabase, write: Callable[[Session], None]
) -> None:
    with pytest.raises(IntegrityError) as refused:
        database.run(write)
    traceback_text = "".join(traceback.format_exception(refused.value))
    assert "INSERT INTO restante_room_post" in traceback_text.replace("`", "")
    for secret in (SECRET, SECRET.encode().hex(), "somebody"):
        assert secret not in traceback_text


@pytest.mark.parametrize(
    "text",
    [
        "X'6f66'",
        "'it''s said'",
        r"'it\'s said'",
        "'" + "a" * 600,
        "'" + "a" * 489 + r"\\",  # cut within an escape
    ],
)
def test_literals_are_redacted_even_if_escaped_or_truncated(text: str) -> None:
    assert redact_sql(f"VALUES ({text}") == "VALUES (?"


def test_redaction_keeps_the_rest_of_the_statement() -> None:
    assert redact_sql("UPDATE t SET a = X'00', b = 'x' WHERE c = 1") == (
        "UPDATE t SET a = ?, b = ? WHERE c = 1"
    )
