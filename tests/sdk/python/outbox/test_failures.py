"""The relay reconnects, exits or poisons a row, depending on the cause of a database error."""

from __future__ import annotations

import shutil
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from sqlalchemy import event, make_url

from restante_agent.errors import ConfigurationError
from restante_agent.outbox import relay
from restante_agent.outbox.database import Database
from tests.sdk.python.outbox.command_line import relay_until_empty, run_outbox
from tests.sdk.python.outbox.relaying import (
    InterceptingTransport,
    Outbox,
    Recipient,
    RelayFactory,
    drain,
)
from tests.sdk.python.real_server import Account
from tests.support.databases import postgres
from tests.support.databases.postgres import PostgresServer

pytestmark = pytest.mark.quick

INSERT = "INSERT INTO restante_outbox (idempotency_key, publication) VALUES "


@pytest.fixture(autouse=True)
def limit_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail with StopIteration if a relay retries without end."""
    pauses = iter(range(20))
    monkeypatch.setattr(relay.Relay, "_sleep", lambda *_: next(pauses))


@pytest.mark.slow
def test_relay_leaves_a_standby(
    postgres_server: PostgresServer,
    stack: ExitStack,
    recipient: Recipient,
    make_relay: RelayFactory,
) -> None:
    def relay_after_failover() -> None:
        worker, ports = make_relay(outbox), iter([standby.port] * 2)

        @event.listens_for(worker._database._engine, "do_connect", named=True)
        def route(cparams: dict[str, Any], **_: object) -> None:
            cparams["port"] = next(ports, postgres_server.port)

        worker.run(until_empty=True)

    outbox = Outbox(postgres_server.create_database("failover"), stack)
    outbox.add(a=recipient.message("replicated"))
    standby = stack.enter_context(postgres.running(primary=postgres_server))
    relay_after_failover()
    standby.execute("SELECT pg_wal_replay_pause()")
    outbox.add(b=recipient.message("not replicated"))
    relay_after_failover()
    assert recipient.read_labels() == ["replicated", "not replicated"]

    hosts = f"host=127.0.0.1:{standby.port}&host=127.0.0.1:{postgres_server.port}"
    with Database(f"postgresql://postgres@/failover?{hosts}") as database:
        assert database.fetch("SELECT pg_is_in_recovery()") == [(False,)]


@pytest.mark.slow
def test_relay_replaces_a_read_only_connection(
    outbox: Outbox, recipient: Recipient, make_relay: RelayFactory
) -> None:
    statements = {
        "postgresql": "SET default_transaction_read_only = on",
        "mysql": "SET SESSION TRANSACTION READ ONLY",
        "sqlite": "PRAGMA query_only = ON",
    }
    worker = make_relay(outbox)
    worker._database.execute(statements[outbox.engine.name])
    outbox.add(a=recipient.message("a"))
    worker.run(until_empty=True)
    assert recipient.read_labels() == ["a"]


def test_relay_follows_a_replaced_sqlite_file(
    sqlite_outbox: Outbox, recipient: Recipient, make_relay: RelayFactory, tmp_path: Path
) -> None:
    worker = make_relay(sqlite_outbox)
    worker.run(until_empty=True)
    shutil.copy(tmp_path / "shop.db", tmp_path / "backup.db")
    (tmp_path / "backup.db").replace(tmp_path / "shop.db")
    sqlite_outbox.add(a=recipient.message("a"))
    worker.run(until_empty=True)
    assert recipient.read_labels() == ["a"]


@pytest.mark.slow
@pytest.mark.parametrize(("encoding", "byte"), [("SQL_ASCII", "e9"), ("WIN1252", "81")])
def test_row_that_postgresql_cannot_convert_is_poisoned(
    postgres_server: PostgresServer,
    stack: ExitStack,
    recipient: Recipient,
    make_relay: RelayFactory,
    encoding: str,
    byte: str,
) -> None:
    postgres_server.execute(
        f"CREATE DATABASE legacy_{byte} ENCODING '{encoding}' TEMPLATE template0"
    )
    outbox = Outbox(f"{postgres_server.url}legacy_{byte}?client_encoding=utf8", stack)
    outbox.execute(INSERT + f"('text', E'\\x{byte}'), (E'key\\x{byte}', '{{}}')")
    # The server's error repeats the name, which WIN1252 cannot store.
    outbox.add(error='{"\\u2603": 1}', good=recipient.message("é"))

    drain(make_relay(outbox))

    assert recipient.read_labels() == ["é"]
    assert outbox.list_failed() == {"text": 400, f"key\\x{byte}": 400, "error": 422}
    assert run_outbox(outbox.url, "dismiss", "--key", f"key\\x{byte}").exit_code == 0


def test_row_that_the_driver_cannot_decode_is_poisoned(
    outbox: Outbox, recipient: Recipient, make_relay: RelayFactory, application_backend: str
) -> None:
    # MariaDB and SQLite store surrogates, which are not valid UTF-8. The others reject them.
    value = "X'EDA080'" if application_backend in ("mariadb", "sqlite") else "'x'"
    outbox.execute(INSERT + f"({value}, {value})")
    outbox.add(good=recipient.message("good"))

    drain(make_relay(outbox))

    assert (recipient.read_labels(), list(outbox.list_failed().values())) == (["good"], [400])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("schema", "query"),
    [
        ("shop", "schema=shop&connection_limit=5&socket_timeout=9&pool_timeout=0"),
        ("My Shop", f"schema={quote('My Shop')}&options=-cwork_mem%3D8MB"),
        ("shop", "currentSchema=shop,public&ApplicationName=shop&prepareThreshold=0"),
        ("shop", "schema_search_path=shop&pool=5&encoding=unicode&prepared_statements=false"),
        ("shop", "search_path=shop&pool_max_conns=4&serverVersion=16&charset=utf8"),
    ],
)
def test_url_selects_the_schema(
    postgres_server: PostgresServer,
    stack: ExitStack,
    recipient: Recipient,
    make_relay: RelayFactory,
    schema: str,
    query: str,
) -> None:
    outbox = Outbox(postgres_server.create_database("schemas"), stack)
    outbox.add(a=recipient.message("a"))
    outbox.execute(f'ALTER SCHEMA public RENAME TO "{schema}"')
    assert "?schema=" in run_outbox(outbox.url, "status").stderr
    outbox.url += f"?{query}"
    make_relay(outbox).run(until_empty=True)
    assert recipient.read_labels() == ["a"]


@pytest.mark.parametrize("form", ["file:./{}?connection_limit=1", "sqlite3:{}", "jdbc:sqlite:{}"])
@pytest.mark.usefixtures("sqlite_outbox")
def test_sqlite_url_may_be_a_path(
    form: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert run_outbox(form.format("shop.db"), "status").exit_code == 0


def test_wrong_url_exits_with_2_and_the_remedy(outbox: Outbox, tmp_path: Path) -> None:
    url = make_url(outbox.url)
    if outbox.engine.name == "sqlite":
        (tmp_path / "notes").write_text("This is not a database.")
        wrong = [(url.set(database=str(tmp_path / "notes")), "Check that the URL names")]
    else:
        wrong = [
            (url.set(database="typo"), "Check the database name"),
            (url.set(username="typo", password="hunter2"), "Check the user name"),
            (url.set(query={"typo": "1"}), "Remove"),
            (url.set(query={"sslmode": "typo"}), "mode"),
        ]
    for given, remedy in wrong:
        result = run_outbox(given.render_as_string(hide_password=False), "status")
        assert (result.exit_code, remedy in result.stderr) == (2, True), result.stderr


def test_relay_gives_up_on_a_table_that_stays_wrong(
    outbox: Outbox, recipient: Recipient, network: InterceptingTransport, make_relay: RelayFactory
) -> None:
    outbox.add(a=recipient.message("a"))
    network.on_next_publish(
        lambda _: outbox.execute("ALTER TABLE restante_outbox DROP COLUMN leased_until")
    )
    with pytest.raises(ConfigurationError, match="outbox check"):
        make_relay(outbox).run()


@pytest.mark.slow
def test_relay_process_exits_with_2_for_an_unknown_option(
    publisher: Account, tmp_path: Path
) -> None:
    url = "postgresql://127.0.0.1/shop?typo=1"
    code, log = relay_until_empty(publisher, url, tmp_path, "--timeout", "5")
    assert (code, "typo" in log, "Retrying" in log) == (2, True, False)
