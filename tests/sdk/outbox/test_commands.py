"""The `restante-agent outbox` commands."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from restante_agent.cli.main import main
from tests.sdk.outbox.conftest import Inbox, Outbox, RelayFactory, drain
from tests.sdk.real_server import Account
from tests.support.waiting import wait_until


def run(url: str, *words: str) -> Result:
    return CliRunner().invoke(main, ["outbox", *words], env={"RESTANTE_OUTBOX_DATABASE_URL": url})


def run_without(module: str, *words: str) -> subprocess.CompletedProcess[str]:
    program = (
        f"import sys; sys.modules[{module!r}] = None; import restante_agent.cli.main as m; m.main()"
    )
    command = [sys.executable, "-c", program, "outbox", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)


def test_init_creates_the_tables_once(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/shop.db"

    missing = run(url, "status")
    assert (missing.exit_code, "outbox init" in missing.stderr) == (2, True)
    assert "Created restante_outbox and restante_outbox_poison" in run(url, "init").stdout
    assert "already exist" in run(url, "init").stdout
    assert json.loads(run(url, "init", "--json").stdout) == {"created": []}
    assert json.loads(run(url, "failed", "--json").stdout) == []


def test_print_needs_neither_a_connection_nor_sqlalchemy() -> None:
    result = run_without("sqlalchemy", "init", "--print", "--database-url", "postgres://x.invalid")

    assert result.returncode == 0
    assert result.stdout.count("CREATE TABLE") == 2


@pytest.mark.slow
@pytest.mark.parametrize("module", ["sqlalchemy", "psycopg"])
def test_missing_library_names_the_extra(module: str) -> None:
    result = run_without(module, "init", "--database-url", "postgres://x.invalid/shop")

    assert result.returncode == 2
    (line,) = result.stderr.splitlines()
    assert "pip install 'restante-agent[outbox]'" in line


def test_failed_and_replay(sqlite_outbox: Outbox, make_relay: RelayFactory) -> None:
    url = sqlite_outbox.url
    sqlite_outbox.add(first="not json", second="[]")
    drain(make_relay(sqlite_outbox))

    assert "must be a JSON object" in run(url, "failed").stdout
    assert run(url, "replay", "--key", "typo").exit_code == 2
    assert json.loads(run(url, "replay", "--key", "first", "--json").stdout) == {
        "replayed": ["first"],
        "already_in_outbox": [],
    }
    (row,) = json.loads(run(url, "failed", "--json").stdout)
    assert (row["idempotency_key"], row["status"], row["replayed_at"]) == ("second", 400, None)
    assert "first" in run(url, "failed", "--all").stdout
    assert run(url, "replay").stdout == "Rows queued again: 1.\n"


def test_status_is_a_health_check(sqlite_outbox: Outbox) -> None:
    url = sqlite_outbox.url
    assert run(url, "status", "--max-age", "0").exit_code == 0
    sqlite_outbox.add(a="{}")
    sqlite_outbox.execute("UPDATE restante_outbox SET created_at = '2001-01-01 00:00:00'")

    result = run(url, "status", "--json", "--max-age", "60")

    assert (result.exit_code, json.loads(result.stdout)["unsent"]) == (1, 1)
    assert "\nrestante_outbox_unsent_rows 1\n" in run(url, "status", "--prometheus").stdout
    assert run(url, "status", "--max-age", "nan").exit_code == 2


@pytest.mark.slow
def test_relay_follows_the_outbox_until_sigterm(
    sqlite_outbox: Outbox, publisher: Account, recipient: Inbox, tmp_path: Path
) -> None:
    words = ("outbox", "relay", "--json", "--database-url", sqlite_outbox.url)
    process = publisher.start(*words, state=tmp_path, log=tmp_path / "relay.log")
    try:
        wait_until(lambda: "Relaying" in process.tail(), "the relay's start")
        sqlite_outbox.add(a=recipient.message("a"))
        wait_until(lambda: not sqlite_outbox.list_unsent(), "the row to be sent")
    finally:
        code = process.stop()

    assert code == 0
    assert '{"sent":1,"failed":0}' in process.tail()


@pytest.mark.slow
def test_sigterm_ends_a_relay_whose_request_hangs(
    sqlite_outbox: Outbox, publisher: Account, tmp_path: Path
) -> None:
    sqlite_outbox.add(a="{}")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(120)
        account = replace(publisher, url=f"http://127.0.0.1:{listener.getsockname()[1]}")
        words = ("outbox", "relay", "--database-url", sqlite_outbox.url)
        process = account.start(*words, state=tmp_path, log=tmp_path / "relay.log")
        try:
            with listener.accept()[0]:
                process.signal(signal.SIGTERM)
                assert process.popen.wait(120) == 0
        finally:
            process.kill_group()

    assert "Retrying" not in process.tail()  # It has not waited for the request's timeout.
    assert sqlite_outbox.list_unsent() == ["a"]
