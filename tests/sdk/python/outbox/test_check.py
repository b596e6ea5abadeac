"""`outbox check` finds damaged tables, and its leak test finds broken relays."""

from __future__ import annotations

import json
import re
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from sqlalchemy import inspect

from restante_agent.cli.main import main
from restante_agent.errors import ConfigurationError
from restante_agent.outbox import batch, leak_test, poison, sender
from restante_agent.outbox.schema import build_ddl
from restante_agent.outbox.sender import Row, parse_row
from tests.sdk.python.outbox.command_line import run_outbox
from tests.sdk.python.outbox.relaying import Outbox, Recipient, RelayFactory
from tests.sdk.python.real_server import PROJECT, Account, SdkServer
from tests.support.waiting import wait_until

NO_UNIQUE = r"CONSTRAINT \w+ UNIQUE \(idempotency_key\),"
# Each entry has a pattern in the DDL, its replacement, and a part of the expected problem.
DAMAGES = [
    (NO_UNIQUE, "", "no UNIQUE key"),
    (r"UNIQUE \(idempotency_key", r"\g<0>, created_at", "no UNIQUE key"),
    (r"(CREATE )?INDEX .*_queue .*", "", "index restante_outbox_queue"),
    (r"\(queue, id\)", "(id, queue)", "index restante_outbox_queue"),
    (r"publication \w+", "publication VARCHAR(255)", "publication has the type VARCHAR(255)"),
    (r"(?s).*_poison.*", "", "restante_outbox_poison does not exist"),
    (r" DEFAULT ''", "", "queue has the default NULL"),
    (r"(?<= ) sent_at [^,]*(?=,)", r"\g<0> NOT NULL", "sent_at does not allow NULL"),
    (r"AUTO_?INCREMENT|GENERATED ALWAYS AS IDENTITY", "", "counts up"),
    ("status INTEGER", r"extra INTEGER NOT NULL, \g<0>", "extra is required"),
    (r"dismissed_at .*", r"\g<0>, UNIQUE (idempotency_key)", "rejects valid rows"),
]
DIALECT_DAMAGES = {
    "postgresql": [
        ("CREATE TABLE", "CREATE UNLOGGED TABLE", "SET LOGGED"),
        (r"UNIQUE \(idempotency_key\)", r"\g<0> DEFERRABLE", "no UNIQUE key"),
        ("WITH TIME ZONE", "", "WITHOUT TIME ZONE"),
        ("queue IS NOT NULL", "queue IS NULL", "index restante_outbox_queue"),
    ],
    "mysql": [
        ("publication LONGTEXT", r"\g<0> CHARACTER SET latin1", "CHARACTER SET latin1"),
        ("CHARSET=utf8mb4 COLLATE=utf8mb4_bin", "CHARSET=latin1", "CHARACTER SET latin1"),
        ("InnoDB", "MyISAM", "ENGINE=InnoDB"),
        (r"UNIQUE \(idempotency_key", r"\g<0>(10)", "no UNIQUE key"),
        (r"/\*!8.*\*/", "COLLATE utf8mb4_general_ci", "ignores case"),
    ],
    "sqlite": [
        ("idempotency_key TEXT", r"\g<0> COLLATE NOCASE", "ignores case"),
        ("publication TEXT", "publication", "has the type unknown"),
    ],
}


def recreate(outbox: Outbox, pattern: str, replacement: str) -> None:
    for table, statements in build_ddl(outbox.database.dialect).items():
        outbox.database.execute(f"DROP TABLE IF EXISTS {table}")
        for statement in statements:
            if changed := re.sub(pattern, replacement, statement):
                outbox.database.execute(changed)


def list_failures(result: Result) -> list[str]:
    return re.findall(r"(?m)^FAIL +(.*)", result.stdout)


def run_leak_test(outbox: Outbox, account: Account, recipient: str, folder: Path) -> Result:
    words = ["outbox", "check", "--database-url", outbox.url, "--leak-test", "--to", recipient]
    env = account.environment(folder) | {"RESTANTE_PROJECT": PROJECT}
    return CliRunner().invoke(main, words, env=env, catch_exceptions=False)


def test_check_passes_new_tables_and_names_each_damage(outbox: Outbox) -> None:
    result = run_outbox(outbox.url, "check")
    assert (result.exit_code, result.stdout.count("PASS")) == (0, 4), result.output

    for pattern, replacement, problem in DAMAGES + DIALECT_DAMAGES[outbox.engine.name]:
        recreate(outbox, pattern, replacement)
        result = run_outbox(outbox.url, "check")
        assert (result.exit_code, problem in result.stdout) == (1, True), (pattern, result.output)


def test_init_and_relay_refuse_a_table_until_it_has_the_unique_key(
    outbox: Outbox, make_relay: RelayFactory
) -> None:
    recreate(outbox, r"UNIQUE \(idempotency_key", r"\g<0>, id")

    assert run_outbox(outbox.url, "init").exit_code == 2
    with pytest.raises(ConfigurationError, match="no UNIQUE key") as raised:
        make_relay(outbox).run(until_empty=True)

    outbox.execute(str(raised.value).split("`")[1])
    make_relay(outbox).run(until_empty=True)


def test_init_upgrades_a_table_without_attempts(
    outbox: Outbox, recipient: Recipient, make_relay: RelayFactory
) -> None:
    recreate(outbox, r"(attempts|last_error) .*,", "")
    outbox.add(a=recipient.message("a"))
    with pytest.raises(ConfigurationError, match="outbox init"):
        make_relay(outbox).run(until_empty=True)

    assert "Added attempts and last_error" in run_outbox(outbox.url, "init").stdout

    make_relay(outbox).run(until_empty=True)
    assert recipient.read_labels() == ["a"]


@pytest.mark.slow
def test_leak_test_passes_and_leaves_nothing_behind(
    outbox: Outbox, real_server: SdkServer, recipient: Recipient, tmp_path: Path
) -> None:
    outbox.add(own=recipient.message("own"))
    account = real_server.named_agent(f"{recipient.name}-2", "publish")

    result = run_leak_test(outbox, account, recipient.name, tmp_path)

    assert (result.exit_code, result.stdout.count("PASS")) == (0, 13), result.output
    assert re.search(r"--seed \d+", result.stdout)
    assert outbox.list_unsent() == ["own"]
    assert not [name for name in inspect(outbox.engine).get_table_names() if "_test_" in name]
    assert {e["status"] for e in json.loads(recipient.read_raw())["events"]} <= {"cancelled"}


def mark_before_sending(
    self: Any, rows: Sequence[Row], send: Any = batch.Batch._try_to_send
) -> Any:
    self._queues.mark_sent([row.id for row in rows])
    return send(self, rows)


def parse_with_new_key(row_id: int, _: bytes, publication: bytes) -> Row:
    return parse_row(row_id, uuid.uuid4().hex.encode(), publication)


def send_reversed(client: Any, rows: Sequence[Row], send: Any = sender.send_rows) -> None:
    send(client, rows[::-1])


def replay_and_delete(database: Any, replay: Any = poison.replay) -> Any:
    yield from replay(database)
    database.execute(f"DELETE FROM {database.poison}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("defect", "failure"),
    [
        ((batch.Batch, "_try_to_send", mark_before_sending), "was lost"),
        ((batch, "parse_row", parse_with_new_key), "more than one event.*keeps the row's key"),
        ((sender, "send_rows", send_reversed), "keep the order"),
        ((sender, "is_row_at_fault", lambda *_: True), "An outage"),
        ((sender, "is_row_at_fault", lambda *_: False), "is poisoned"),
        ((poison, "replay", replay_and_delete), "delete no poison row"),
    ],
)
def test_leak_test_fails_for_a_broken_relay(
    sqlite_outbox: Outbox,
    publisher: Account,
    recipient: Recipient,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    defect: tuple[object, str, object],
    failure: str,
) -> None:
    monkeypatch.setattr(*defect)
    monkeypatch.setattr(leak_test, "TRANSACTIONS_PER_WRITER", 1)

    result = run_leak_test(sqlite_outbox, publisher, recipient.name, tmp_path)

    assert result.exit_code == 1, result.output
    assert re.search(failure, " ".join(list_failures(result))), result.output


@pytest.mark.slow
def test_sigterm_makes_the_leak_test_clean_up(
    sqlite_outbox: Outbox, publisher: Account, recipient: Recipient, tmp_path: Path
) -> None:
    words = ("check", "--database-url", sqlite_outbox.url, "--leak-test", "--to", recipient.name)
    process = publisher.start("outbox", *words, state=tmp_path, log=tmp_path / "log")
    try:
        wait_until(lambda: b".alone." in recipient.read_raw() or not process.is_running(), "a row")
    finally:
        process.stop()

    assert len(inspect(sqlite_outbox.engine).get_table_names()) == 2


def test_leak_test_names_a_full_inbox(
    sqlite_outbox: Outbox, real_server: SdkServer, publisher: Account, tmp_path: Path
) -> None:
    small = Recipient(real_server, max_pending=2)

    result = run_leak_test(sqlite_outbox, publisher, small.name, tmp_path)

    assert (result.exit_code, "is full" in result.stderr) == (2, True), result.output


def test_leak_test_names_an_unknown_recipient(
    sqlite_outbox: Outbox, publisher: Account, tmp_path: Path
) -> None:
    result = run_leak_test(sqlite_outbox, publisher, "nobody", tmp_path)

    assert (result.exit_code, "nobody" in result.stderr) == (3, True), result.output
    assert "needs --to" in run_outbox(sqlite_outbox.url, "check", "--leak-test").stderr
