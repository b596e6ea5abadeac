"""The outbox's tables on each database, and the URLs that name a database."""

from __future__ import annotations

from pathlib import Path

import pytest
from sqlalchemy import text
from sqlalchemy.exc import DBAPIError, IntegrityError

from restante_agent.errors import ConfigurationError, RestanteError
from restante_agent.outbox import enqueue
from restante_agent.outbox.database import Database, DatabaseUnavailable
from restante_agent.outbox.schema import build_ddl, get_dialect
from tests.sdk.python.outbox.relaying import INSERT_ROW, Outbox
from tests.support.ports import free_port


def test_keys_are_unique_and_compared_exactly(outbox: Outbox) -> None:
    keys = ["a", "A", "a ", "á", "a\u0301", "ss", "ß", "😀", "😁", "😀" * 128]
    for key in keys:
        outbox.execute(INSERT_ROW, key=key)

    with pytest.raises(IntegrityError):
        outbox.execute(INSERT_ROW, key="a ")
    assert outbox.list_keys() == keys


def test_key_of_invalid_length_is_rejected_and_not_truncated(outbox: Outbox) -> None:
    for key in ("", "k" * 129, "k" * 128 + " ", "k" * 1000):
        with outbox.engine.begin() as connection:
            if outbox.engine.name == "mysql":
                connection.execute(text("SET SESSION sql_mode = ''"))
            with pytest.raises(DBAPIError, match="restante_outbox_key_length"):
                connection.execute(text(INSERT_ROW), {"key": key})

    assert outbox.list_keys() == []


def test_repeated_init_keeps_rows_and_does_not_wait_for_the_application(outbox: Outbox) -> None:
    outbox.add(first="{}")

    with outbox.engine.begin() as connection:
        enqueue(connection, "{}", "second")
        assert outbox.database.create_tables() == []

    assert outbox.list_keys() == ["first", "second"]


def test_printed_ddl_is_repeatable(outbox: Outbox) -> None:
    outbox.execute("DROP TABLE restante_outbox")
    with outbox.engine.begin() as connection:
        cursor = connection.connection.cursor()
        for statements in [*build_ddl(get_dialect(outbox.url)).values()] * 2:
            for statement in statements:
                cursor.execute(statement)

    outbox.add(first="{}")
    assert outbox.list_unsent() == ["first"]


def test_url_may_name_another_driver(outbox: Outbox) -> None:
    rest = outbox.url.partition("://")[2]
    urls = {
        "postgresql": [
            f"postgres://{rest}",
            f"postgresql://{rest}?schema=public&pgbouncer=true",
            f"postgresql+asyncpg://{rest}?ssl=disable",
            f"postgresql+psycopg2://{rest}?connect_timeout=30",
        ],
        "mysql": [f"mysql://{rest}?charset=utf8", f"mariadb://{rest}", f"mysql+aiomysql://{rest}"],
        "sqlite": [f"sqlite+aiosqlite://{rest}"],
    }
    outbox.add(**{"😀": "{}"})

    for url in urls[outbox.engine.name]:
        with Database(url) as database:
            assert database.fetch("SELECT idempotency_key FROM restante_outbox") == [("😀",)]


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://app:hunter2@127.0.0.1:{port}/shop",
        "postgresql://app@127.0.0.1:{port}/shop?password=hunter2",
        "postgresql://app:x@hunter2@127.0.0.1:{port}/shop",
        "postgresql://app:x@y/hunter2@127.0.0.1:{port}/shop",
        "postgresql://app:hunter2/shop",
        "mysql://app:hunter2@127.0.0.1:{port}/shop?ssl_disabled=true",
        "mysql://app:hunter2@127.0.0.1:{port}/shop?unknown=1",
        "mysql://app:hunter2@127.0.0.1:{port}/shop?connect_timeout=x",
        "oracle://app:hunter2@127.0.0.1/shop",
        "sqlite://app:hunter2@host/shop.db",
        "host=127.0.0.1 password=hunter2",
    ],
)
def test_errors_do_not_reveal_the_password(url: str) -> None:
    with pytest.raises(RestanteError) as raised, Database(url.format(port=free_port())) as database:
        database.require_tables()

    assert "hunter2" not in str(raised.value)
    assert raised.value.__cause__ is None


def test_missing_sqlite_file_is_reported_and_not_created(tmp_path: Path) -> None:
    with (
        Database(f"sqlite:///{tmp_path}/typo.db") as database,
        pytest.raises(ConfigurationError, match="outbox init"),
    ):
        database.require_tables()

    assert list(tmp_path.iterdir()) == []


def test_failed_transaction_changes_nothing(outbox: Outbox) -> None:
    def insert_twice() -> None:
        with outbox.database.transaction() as connection:
            connection.execute(text(INSERT_ROW), [{"key": "a"}])
            connection.execute(text(INSERT_ROW), [{"key": "a"}])

    with pytest.raises(DatabaseUnavailable):
        insert_twice()

    assert outbox.list_keys() == []
