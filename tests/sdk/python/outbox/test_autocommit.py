"""`enqueue` refuses a connection that would commit the row apart from the application's changes."""

from __future__ import annotations

import asyncio
import json
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

import aiomysql
import aiosqlite
import mysql.connector.aio
import psycopg
import pytest
from sqlalchemy import Engine, Integer, NullPool, create_engine, event, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, mapped_column, registry, scoped_session, sessionmaker

from restante_agent.errors import ConfigurationError, IdempotencyKeyReused
from restante_agent.outbox import enqueue, enqueue_async
from tests.sdk.python.outbox.relaying import Outbox
from tests.support.databases.per_worker import create_empty
from tests.support.databases.postgres import PostgresServer

REFUSAL = "commits each statement by itself"

DJANGO_PROGRAM = """
import json, sys
import django, pymysql
from django.conf import settings
from django.db import connection, connections, transaction
from restante_agent.errors import ConfigurationError
from restante_agent.outbox import enqueue

pymysql.install_as_MySQLdb()
settings.configure(DATABASES={"default": json.loads(sys.argv[1])})
django.setup()
for target in connection, connections["default"], connection.cursor():
    try:
        enqueue(target, {}, "outside")
    except ConfigurationError as error:
        print(error)
with transaction.atomic():
    enqueue(connection, {}, "rolled-back")
    transaction.set_rollback(True)
with transaction.atomic():
    enqueue(connection, {}, "atomic")
    enqueue(connection, {}, "atomic")
transaction.set_autocommit(False)
enqueue(connection, {}, "manual")
transaction.commit()
"""


@pytest.fixture
def mysql_outbox(backend: str, worker_name: str, tmp_path: Path, stack: ExitStack) -> Outbox:
    return Outbox(create_empty(backend, f"application_{worker_name}", tmp_path), stack)


def test_autocommit_is_refused_until_a_transaction_is_open(outbox: Outbox) -> None:
    check_autocommit(outbox, outbox.engine)


@pytest.mark.servers_only
def test_mysql_connector_is_refused_only_without_a_transaction(mysql_outbox: Outbox) -> None:
    check_driver(mysql_outbox, "mysql+mysqlconnector")


@pytest.mark.slow
def test_pg8000_is_refused_only_without_a_transaction(
    postgres_server: PostgresServer, stack: ExitStack
) -> None:
    check_driver(Outbox(postgres_server.create_database("pg8000"), stack), "postgresql+pg8000")


def check_driver(outbox: Outbox, name: str) -> None:
    """Check autocommit mode, and then transactions in which `enqueue` is the first statement."""
    url = outbox.engine.url.set(drivername=name)
    engine = create_engine(url, poolclass=NullPool)
    check_autocommit(outbox, engine)
    earlier = outbox.list_keys()
    with Session(engine) as session, closing(engine.raw_connection()) as pooled:
        targets: dict[str, Any] = {"in-session": session, "in-driver": pooled.dbapi_connection}
        for key, target in targets.items():
            enqueue(target, {}, f"{key}-rolled-back")
            target.rollback()
            enqueue(target, {}, key)
            enqueue(target, {}, key)
            with pytest.raises(IdempotencyKeyReused):
                enqueue(target, {"payload": {}}, key)
            target.commit()

    assert outbox.list_keys() == [*earlier, *targets]


def check_autocommit(outbox: Outbox, engine: Engine) -> None:
    engine = engine.execution_options(isolation_level="AUTOCOMMIT")
    with engine.begin() as core, Session(core) as session:
        driver: Any = core.connection.dbapi_connection
        targets = {
            "session": session,
            "scoped": scoped_session(sessionmaker(core)),
            "core": core,
            "pooled": core.connection,
            "driver": driver,
            "cursor": driver.cursor(),
        }
        for name, target in targets.items():
            with pytest.raises(ConfigurationError, match=REFUSAL):
                enqueue(target, {}, f"{name}-refused")
            for key, ending in (f"{name}-rolled-back", "ROLLBACK"), (name, "COMMIT"):
                core.exec_driver_sql("BEGIN")
                enqueue(target, {}, key)
                core.exec_driver_sql(ending)

    assert outbox.list_keys() == list(targets)


def test_refusal_does_not_commit_the_sessions_pending_objects(outbox: Outbox) -> None:
    @registry().mapped
    class Order:
        __tablename__ = "shop_order"
        id = mapped_column(Integer, primary_key=True, default=1)

    with Session(outbox.engine.execution_options(isolation_level="AUTOCOMMIT")) as session:
        session.execute(text("CREATE TEMPORARY TABLE shop_order (id INTEGER PRIMARY KEY)"))
        session.add(order := Order())

        with pytest.raises(ConfigurationError, match="AUTOCOMMIT"):
            enqueue(session, {})

        assert order in session.new


def test_django_is_refused_outside_atomic(outbox: Outbox) -> None:
    check_django(outbox, f"django.db.backends.{outbox.engine.name.replace('sqlite', 'sqlite3')}")


@pytest.mark.one_server("mysql")
def test_django_with_mysql_connector_is_refused_outside_atomic(mysql_outbox: Outbox) -> None:
    check_django(mysql_outbox, "mysql.connector.django")


def check_django(outbox: Outbox, backend: str) -> None:
    url = outbox.engine.url
    database = {
        "ENGINE": backend,
        "NAME": url.database,
        "USER": url.username or "",
        "PASSWORD": url.password or "",
        "HOST": url.host or "",
        "PORT": url.port or "",
    }

    printed = subprocess.check_output(
        [sys.executable, "-c", DJANGO_PROGRAM, json.dumps(database)], text=True, timeout=120
    )

    assert printed.count("inside `transaction.atomic()`") == 3
    assert outbox.list_keys() == ["atomic", "manual"]


@pytest.mark.skipif(sys.version_info < (3, 12), reason="sqlite3 has `autocommit` since Python 3.12")
def test_sqlite3_autocommit_attribute_decides(sqlite_outbox: Outbox) -> None:
    path = sqlite_outbox.url.removeprefix("sqlite:///")
    options: dict[str, Any] = {"autocommit": True}
    with closing(sqlite3.connect(path, **options)) as connection:
        with pytest.raises(ConfigurationError, match=REFUSAL):
            enqueue(connection, {}, "refused")
        assert not connection.in_transaction
    options = {"autocommit": False, "isolation_level": None}
    with closing(sqlite3.connect(path, **options)) as connection, connection:
        enqueue(connection, {}, "kept")

    assert sqlite_outbox.list_keys() == ["kept"]


def test_sqlalchemy_may_send_begin_for_sqlite3(sqlite_outbox: Outbox) -> None:
    """SQLAlchemy's documentation recommends this. BEGIN then comes with the first statement."""
    with sqlite_outbox.engine.connect() as connection:
        driver: Any = connection.connection.dbapi_connection
        driver.isolation_level = None
        event.listen(connection, "begin", lambda _: driver.execute("BEGIN"))
        enqueue(connection, {}, "rolled-back")
        connection.rollback()
        enqueue(connection, {}, "kept")
        connection.commit()

    assert sqlite_outbox.list_keys() == ["kept"]


def test_async_sqlite_is_refused_until_a_transaction_is_open(sqlite_outbox: Outbox) -> None:
    path = sqlite_outbox.url.removeprefix("sqlite:///")

    async def write() -> None:
        engine = create_async_engine(f"sqlite+aiosqlite:///{path}", isolation_level="AUTOCOMMIT")
        async with (
            AsyncSession(engine) as session,
            engine.connect() as core,
            aiosqlite.connect(path, isolation_level=None) as driver,
        ):
            for target in session, core, driver, await driver.cursor():
                with pytest.raises(ConfigurationError, match=REFUSAL):
                    await enqueue_async(target, {}, "refused")
            await driver.execute("BEGIN")
            await enqueue_async(driver, {}, "kept")
            await driver.commit()
        await engine.dispose()

    asyncio.run(write())

    assert sqlite_outbox.list_keys() == ["kept"]


@pytest.mark.slow
def test_async_psycopg_is_refused_outside_a_transaction_block(
    postgres_server: PostgresServer, stack: Any
) -> None:
    outbox = Outbox(postgres_server.create_database("autocommit"), stack)

    async def write() -> None:
        url = postgres_server.url + "autocommit"
        async with await psycopg.AsyncConnection.connect(url, autocommit=True) as driver:
            for target in driver, driver.cursor():
                with pytest.raises(ConfigurationError, match=REFUSAL):
                    await enqueue_async(target, {}, "refused")
            async with driver.transaction():
                await enqueue_async(driver, {}, "kept")

    asyncio.run(write())

    assert outbox.list_keys() == ["kept"]


@pytest.mark.servers_only
@pytest.mark.parametrize(
    ("connect", "option"),
    [
        (aiomysql.connect, "db"),
        (partial(mysql.connector.aio.connect, ssl_disabled=True), "database"),
    ],
    ids=["aiomysql", "mysql-connector"],
)
def test_async_mysql_is_refused_only_without_a_transaction(
    mysql_outbox: Outbox, connect: Any, option: str
) -> None:
    url = mysql_outbox.engine.url
    address = {"host": url.host, "port": url.port, "user": url.username, option: url.database}

    async def write() -> None:
        async with await connect(**address, autocommit=True) as driver:
            cursor = await driver.cursor()
            for key, target in ("connection", driver), ("cursor", cursor):
                with pytest.raises(TypeError, match="enqueue_async"):
                    enqueue(target, {}, "never-awaited")
                with pytest.raises(ConfigurationError, match=REFUSAL):
                    await enqueue_async(target, {}, "refused")
                await cursor.execute("BEGIN")
                await enqueue_async(target, {}, key)
                await enqueue_async(target, {}, key)
                await driver.commit()
        async with await connect(**address, autocommit=False) as driver:
            await enqueue_async(driver, {}, "rolled-back")
            await driver.rollback()

    asyncio.run(write())

    assert mysql_outbox.list_keys() == ["connection", "cursor"]
