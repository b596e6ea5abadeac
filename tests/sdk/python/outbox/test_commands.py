"""The `restante-agent outbox` commands."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from uuid import uuid4

import pytest

from tests.sdk.python.outbox.command_line import relay_until_empty, run_outbox
from tests.sdk.python.outbox.relaying import Outbox, Recipient, RelayFactory, drain
from tests.sdk.python.real_server import Account, SdkServer
from tests.support.waiting import wait_until


def run_without(module: str, *words: str) -> subprocess.CompletedProcess[str]:
    program = (
        f"import sys; sys.modules[{module!r}] = None; import restante_agent.cli.main as m; m.main()"
    )
    command = [sys.executable, "-c", program, "outbox", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)


def test_init_creates_the_tables_once(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/shop.db"

    missing = run_outbox(url, "status")
    assert (missing.exit_code, "outbox init" in missing.stderr) == (2, True)
    assert "Created restante_outbox and restante_outbox_poison" in run_outbox(url, "init").stdout
    assert "already exist" in run_outbox(url, "init").stdout
    assert json.loads(run_outbox(url, "init", "--json").stdout) == {"created": []}
    assert json.loads(run_outbox(url, "failed", "--json").stdout) == []


@pytest.mark.slow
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


def test_replay_corrects_the_recipient_and_keeps_the_payload(
    outbox: Outbox, make_relay: RelayFactory
) -> None:
    order = '{"recipients":["nobody"],"type":"t","payload":{"é":1.10,"id":1152921506151679042}}'
    outbox.add(order=order, broken="[]")
    drain(make_relay(outbox))
    replay = (outbox.url, "replay", "--to", "packer")

    assert run_outbox(*replay).exit_code == 2
    assert run_outbox(*replay, "--key", "order", "--key", "broken").exit_code == 2
    assert run_outbox(*replay, "--key", "order").stdout == "Rows queued again: 1.\n"
    with outbox.engine.connect() as connection:
        stored = connection.exec_driver_sql("SELECT publication FROM restante_outbox").scalar_one()
    assert stored == order.replace("nobody", "packer")


def test_failed_and_replay(sqlite_outbox: Outbox, make_relay: RelayFactory) -> None:
    url = sqlite_outbox.url
    sqlite_outbox.add(first="not json", second="[]")
    drain(make_relay(sqlite_outbox))

    assert "must be a JSON object" in run_outbox(url, "failed").stdout
    assert run_outbox(url, "replay", "--key", "typo").exit_code == 2
    assert json.loads(run_outbox(url, "replay", "--key", "first", "--json").stdout) == {
        "replayed": ["first"],
        "already_in_outbox": [],
    }
    (row,) = json.loads(run_outbox(url, "failed", "--json").stdout)
    assert (row["idempotency_key"], row["status"], row["replayed_at"]) == ("second", 400, None)
    assert "first" in run_outbox(url, "failed", "--all").stdout
    assert run_outbox(url, "replay").stdout == "Rows queued again: 1.\n"


def test_status_is_a_health_check(sqlite_outbox: Outbox) -> None:
    url = sqlite_outbox.url
    assert run_outbox(url, "status", "--max-age", "0").exit_code == 0
    sqlite_outbox.add(a="{}")
    sqlite_outbox.execute("UPDATE restante_outbox SET created_at = '2001-01-01 00:00:00'")

    result = run_outbox(url, "status", "--json", "--max-age", "60")

    assert (result.exit_code, json.loads(result.stdout)["unsent"]) == (1, 1)
    assert "\nrestante_outbox_unsent_rows 1\n" in run_outbox(url, "status", "--prometheus").stdout
    assert run_outbox(url, "status", "--max-age", "nan").exit_code == 2


def test_poison_row_fails_the_health_check_until_it_is_dismissed(
    outbox: Outbox, make_relay: RelayFactory
) -> None:
    url = outbox.url
    outbox.add(a="not json", b="[]")
    drain(make_relay(outbox))

    assert run_outbox(url, "status").exit_code == 0
    assert run_outbox(url, "dismiss").exit_code == 2
    assert run_outbox(url, "dismiss", "--key", "b", "--key", "typo").exit_code == 2
    assert run_outbox(url, "dismiss", "--key", "a").stdout == "Rows dismissed: 1.\n"
    check = run_outbox(url, "status", "--json", "--max-age", "3600")
    assert (check.exit_code, json.loads(check.stdout)["poison"]) == (1, 1)
    assert "outbox replay" in check.stderr

    result = run_outbox(url, "dismiss", "--key", "a", "--key", "b", "--json")
    assert json.loads(result.stdout) == {"dismissed": ["b"]}
    assert run_outbox(url, "status", "--max-age", "3600").exit_code == 0
    kept = json.loads(run_outbox(url, "failed", "--all", "--json").stdout)
    assert [row["idempotency_key"] for row in kept if row["dismissed_at"]] == ["a", "b"]
    run_outbox(url, "replay")
    run_outbox(url, "replay", "--key", "b")
    assert outbox.list_unsent() == ["b"]


@pytest.mark.slow
def test_relay_without_a_projects_scope_says_to_grant_it_and_replay(
    sqlite_outbox: Outbox, real_server: SdkServer, recipient: Recipient, tmp_path: Path
) -> None:
    sqlite_outbox.add(a=recipient.message("a", project="other"))
    account = real_server.named_agent(f"{recipient.name}-2", "publish")

    code, log = relay_until_empty(account, sqlite_outbox.url, tmp_path, "--timeout", "3600")

    *_, refusal, summary = log.splitlines()
    assert code == 0
    assert "lacks the scope agent:other:publish" in refusal
    assert "/oauth/token" not in log
    for line in (refusal, summary):
        assert "grant" in line
        assert "outbox replay" in line


@pytest.mark.slow
@pytest.mark.parametrize("request_hangs", [False, True])
def test_timeout_ends_a_relay_that_cannot_publish(
    sqlite_outbox: Outbox, publisher: Account, tmp_path: Path, *, request_hangs: bool
) -> None:
    sqlite_outbox.add(a="{}")
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        if request_hangs:
            server.listen()
        account = replace(publisher, url=f"http://127.0.0.1:{server.getsockname()[1]}")
        code, log = relay_until_empty(account, sqlite_outbox.url, tmp_path, "--timeout", "0.5")

    assert (code, "Timed out after 0.5 s" in log) == (1, True)
    assert sqlite_outbox.list_unsent() == ["a"]


def test_timeout_needs_until_empty(sqlite_outbox: Outbox) -> None:
    assert "needs --until-empty" in run_outbox(sqlite_outbox.url, "relay", "--timeout", "1").stderr


@pytest.mark.slow
def test_relay_follows_the_outbox_until_sigterm(
    sqlite_outbox: Outbox, publisher: Account, recipient: Recipient, tmp_path: Path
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
    assert '{"sent":1,"poison":0}' in process.tail()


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


def test_resend_queues_only_recent_rows_and_duplicates_no_event(
    outbox: Outbox, recipient: Recipient, make_relay: RelayFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante_agent.outbox.queues.MAX_IDS", 2)
    rows = {uuid4().hex: recipient.message(number) for number in range(4)}
    outbox.add(**rows)
    drain(make_relay(outbox))
    old, *recent = rows
    backdate = "UPDATE restante_outbox SET sent_at = '2001-01-01' WHERE idempotency_key = :key"
    outbox.execute(backdate, key=old)

    assert run_outbox(outbox.url, "resend").stdout == "Rows queued again: 3.\n"
    assert json.loads(run_outbox(outbox.url, "resend", "--json").stdout) == {"queued": 0}
    assert outbox.list_unsent() == recent
    drain(make_relay(outbox))
    assert (outbox.list_unsent(), recipient.read_labels()) == ([], [0, 1, 2, 3])
