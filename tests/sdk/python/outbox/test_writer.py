"""`enqueue` and `enqueue_async` with each kind of connection."""

from __future__ import annotations

import asyncio
import json
import sqlite3
import subprocess
import sys
import time
import uuid
from contextlib import closing
from typing import Any

import aiosqlite
import psycopg
import pytest
from psycopg.rows import dict_row
from sqlalchemy import Integer, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, mapped_column, registry, scoped_session, sessionmaker

from restante_agent import Publication, caused_by
from restante_agent.errors import IdempotencyKeyReused
from restante_agent.outbox import enqueue, enqueue_async
from tests.sdk.python.outbox.relaying import Outbox
from tests.support.databases.postgres import PostgresServer

pytestmark = pytest.mark.quick

TEXT = '{"payload": {"b": 1.0, "a": "100% :name ? 😀", "n": 123456789012345678901234567890}}'

DJANGO_PROGRAM = """
import sqlite3, sys
sys.modules["sqlalchemy"] = None
import django
from django.conf import settings
from django.db import connection, connections, transaction
from restante_agent.outbox import enqueue

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}})
django.setup()
with transaction.atomic():
    enqueue(connection, {}, "rolled-back")
    transaction.set_rollback(True)
with transaction.atomic():
    enqueue(connection, {}, "proxy")
    enqueue(connection, {}, "proxy")
    enqueue(connections["default"], {}, "wrapper")
    enqueue(connection.cursor(), {}, "cursor")
with sqlite3.connect(sys.argv[1]) as plain:
    enqueue(plain, {}, "plain")
"""


def read_publications(outbox: Outbox) -> dict[str, str]:
    return dict(outbox.database.fetch("SELECT idempotency_key, publication FROM restante_outbox"))


def test_row_commits_and_rolls_back_with_the_transaction(outbox: Outbox) -> None:
    engine = outbox.engine
    with (
        Session(engine) as session,
        engine.connect() as core,
        closing(engine.raw_connection()) as raw,
    ):
        scoped, driver = scoped_session(sessionmaker(engine)), raw.dbapi_connection
        assert driver is not None
        targets: dict[str, tuple[Any, Any]] = {
            "session": (session, session),
            "scoped": (scoped, scoped),
            "core": (core, core),
            "pooled": (raw, raw),
            "driver": (driver, driver),
            "cursor": (driver.cursor(), driver),
        }
        for name, (target, owner) in targets.items():
            enqueue(target, TEXT, f"{name}-rolled-back")
            owner.rollback()
            assert enqueue(target, TEXT, idempotency_key=name) == name
            assert enqueue(target, TEXT, name) == name
            with pytest.raises(IdempotencyKeyReused, match=name):
                enqueue(target, "{}", name)
            owner.commit()

    assert read_publications(outbox) == dict.fromkeys(targets, TEXT)


@pytest.mark.slow
def test_django_and_sqlite3_work_without_sqlalchemy(sqlite_outbox: Outbox) -> None:
    path = sqlite_outbox.url.removeprefix("sqlite:///")

    subprocess.run([sys.executable, "-c", DJANGO_PROGRAM, path], check=True, timeout=120)

    assert sqlite_outbox.list_keys() == ["proxy", "wrapper", "cursor", "plain"]


async def write_async(**connections: Any) -> None:
    for name, connection in connections.items():
        with pytest.raises(TypeError, match="enqueue_async"):
            enqueue(connection, TEXT, "never-awaited")
        await enqueue_async(connection, TEXT, f"{name}-rolled-back")
        await connection.rollback()
        await enqueue_async(connection, TEXT, idempotency_key=name)
        await enqueue_async(connection, TEXT, name)
        with pytest.raises(IdempotencyKeyReused):
            await enqueue_async(connection, "{}", name)
        await connection.commit()


def test_async_sqlalchemy_and_aiosqlite(sqlite_outbox: Outbox) -> None:
    path = sqlite_outbox.url.removeprefix("sqlite:///")

    async def write() -> None:
        engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
        async with (
            AsyncSession(engine) as session,
            engine.connect() as core,
            aiosqlite.connect(path) as driver,
        ):
            await write_async(session=session, core=core, driver=driver)
        await engine.dispose()

    asyncio.run(write())

    assert read_publications(sqlite_outbox) == dict.fromkeys(["session", "core", "driver"], TEXT)


@pytest.mark.slow
def test_async_psycopg(postgres_server: PostgresServer, stack: Any) -> None:
    outbox = Outbox(postgres_server.create_database("async_writer"), stack)

    async def write() -> None:
        url = postgres_server.url + "async_writer"
        async with await psycopg.AsyncConnection.connect(url, row_factory=dict_row) as driver:
            await write_async(driver=driver)

    asyncio.run(write())

    assert read_publications(outbox) == {"driver": TEXT}


def test_repeat_is_compared_with_a_row_that_is_newer_than_the_transaction(outbox: Outbox) -> None:
    with outbox.engine.begin() as connection:
        if getattr(connection.dialect, "is_mariadb", False):  # This is the default since 11.6.2.
            connection.exec_driver_sql("SET SESSION innodb_snapshot_isolation = ON")
        connection.exec_driver_sql("SELECT * FROM restante_outbox").all()
        outbox.add(a={"payload": {"n": 1, "m": 2}, "causation_id": "evt_1"})

        enqueue(connection, '{"causation_id": "evt_2", "payload": {"m": 2, "n": 1}}', "a")
        with pytest.raises(IdempotencyKeyReused):
            enqueue(connection, {"payload": {"n": True, "m": 2}}, "a")
        enqueue(connection, {}, "b")

    assert outbox.list_keys() == ["a", "b"]


def test_duplicate_among_the_applications_own_rows_is_not_hidden(outbox: Outbox) -> None:
    @registry().mapped
    class Order:
        __tablename__ = "shop_order"
        id = mapped_column(Integer, primary_key=True, default=1)

    def place_order(session: Session) -> None:
        session.add(Order())
        enqueue(session, {})
        session.commit()

    with outbox.engine.connect() as connection, Session(connection) as session:
        session.execute(text("CREATE TEMPORARY TABLE shop_order (id INTEGER PRIMARY KEY)"))
        place_order(session)
        with pytest.raises(IntegrityError, match="shop_order"):
            place_order(session)


def test_default_key_is_a_uuid7(sqlite_outbox: Outbox) -> None:
    before = time.time_ns() // 10**6
    with sqlite_outbox.engine.begin() as connection:
        key = uuid.UUID(enqueue(connection, {}))

    assert (key.version, key.variant) == (7, uuid.RFC_4122)
    assert before <= key.int >> 80 <= time.time_ns() // 10**6


def test_unsuitable_connections_raise(sqlite_outbox: Outbox) -> None:
    with pytest.raises(TypeError, match="cannot use Engine"):
        enqueue(sqlite_outbox.engine, TEXT)
    with Session(sqlite_outbox.engine) as session, pytest.raises(TypeError, match="`enqueue`"):
        asyncio.run(enqueue_async(session, TEXT))


def test_publication_gets_its_cause_and_a_default_key(sqlite_outbox: Outbox) -> None:
    with sqlite_outbox.engine.begin() as connection, caused_by("evt_1"):
        own = enqueue(
            connection,
            Publication(payload={}, project="demo", recipients="billing", idempotency_key="own"),
        )
        generated = {enqueue(connection, {}), enqueue(connection, b"{}")}

    stored = read_publications(sqlite_outbox)
    assert stored.keys() == {own, *generated}
    assert len(stored) == 3
    assert json.loads(stored["own"]) == {
        "project": "demo",
        "recipients": ["billing"],
        "payload": {},
        "causation_id": "evt_1",
        "idempotency_key": "own",
    }


@pytest.mark.parametrize(
    ("publication", "key", "message"),
    [
        ("{}", "", "idempotency_key"),
        ("{}", "k" * 129, "idempotency_key"),
        ("{}", "a\x00", "idempotency_key"),
        ("{}", "\ud800", "idempotency_key"),
        ("{}", 103, "idempotency_key"),
        ({"payload": {"x": float("nan")}}, "k", r"publication\.payload\.x"),
        (Publication(payload={}), "k", "needs recipients"),
        ([{}], "k", "not list"),
    ],
)
def test_invalid_arguments_raise_before_any_statement(
    publication: Any, key: Any, message: str
) -> None:
    with (
        closing(sqlite3.connect(":memory:")) as connection,
        pytest.raises((ValueError, TypeError), match=message),
    ):
        enqueue(connection, publication, key)


def test_enqueue_accepts_the_same_forms_as_publish(sqlite_outbox: Outbox) -> None:
    message: dict[str, Any] = {"type": "message", "payload": {}}
    with sqlite_outbox.engine.begin() as connection:
        enqueue(connection, "billing", {}, idempotency_key="a")
        enqueue(connection, to="billing", idempotency_key="a", **message)
        enqueue(connection, {"to": "billing", **message}, "a")

    (stored,) = read_publications(sqlite_outbox).values()
    assert json.loads(stored) == {"recipients": ["billing"], **message}
