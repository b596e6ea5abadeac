"""The SDK and its commands accept text as people type and save it, or name what is wrong."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from datetime import date, datetime, timedelta
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from restante_agent import Agent, AttemptFailed, Client, Outage, Publication, Release, _json
from restante_agent._internal.state_directory import state_root
from restante_agent.callbacks import verifier
from restante_agent.cli.env_file import read_env_file
from restante_agent.cli.main import main
from restante_agent.errors import ConfigurationError
from restante_agent.job.outcomes import make_outage, normalize_release
from restante_agent.outbox.database import Database
from restante_agent.resources.base import build_create
from restante_agent.runner.listener.processes import check_command
from restante_agent.testing import make_delivery
from restante_agent.types import RetryPolicy, Settlement
from tests.sdk.python.cli.shell_agent import ShellAgent
from tests.support.prompt_texts import HIDDEN, ORDINARY

MINUTE: Any = timedelta(minutes=1)
EVENT = "evt_" + "0" * 32
posix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX system")


@pytest.fixture
def client(shell: ShellAgent) -> Iterator[Client]:
    with Client(shell.url, shell.caller.id, shell.caller.secret, max_retries=0) as opened:
        yield opened


@pytest.mark.parametrize("key", ["Müller-17", "order-17 ", " ", "注文" * 64], ids=len)
def test_any_idempotency_key_prevents_duplicates(
    shell: ShellAgent, client: Client, key: str
) -> None:
    first = client.publish("alice", {}, idempotency_key=key)
    again = shell.run("publish", "--to", "alice", "--idempotency-key", key, "--json", "{}")
    other = client.publish("alice", {}, idempotency_key="Möller-17")

    assert first.idempotency_key == key
    assert json.loads(again.stdout)["events"][0]["event_id"] == first.event_id != other.event_id
    batches = [
        client.publish_many([{"to": "alice", "payload": {}}], idempotency_key="ä") for _ in "12"
    ]
    assert [batch.replayed for batch in batches] == [False, True]


@pytest.mark.parametrize(
    ("key", "header"),
    [
        ("a%20b c", "a%20b c"),
        (" order-17 ", "order-17"),
        ("Müller-17", "sha256:f2f7614cc31552d0c55bf477ea312864acb04c8b9e1922758c729393a6eba39c"),
    ],
)
def test_idempotency_header_is_the_same_as_in_javascript(key: str, header: str) -> None:
    assert build_create("/", {}, key).headers == {"idempotency-key": header}


@pytest.mark.parametrize(
    "key", ["a\n", "a\x00b", "\udcfc", "ü" * 129, 17], ids=lambda k: ascii(k)[:9]
)
def test_invalid_idempotency_key_is_named(client: Client, key: Any) -> None:
    with pytest.raises(ConfigurationError, match="idempotency_key must be a string of 1 to 128"):
        client.ask("alice", {}, idempotency_key=key, timeout=0)


def test_other_invalid_header_values_are_named(client: Client) -> None:
    wrong: Any = "ü"
    for etag in ('"ü"', '"1"\n', '"1" '):
        with pytest.raises(ConfigurationError, match="etag"):
            client.events.list_if_changed(etag)
    with pytest.raises(ConfigurationError, match="if_version"):
        client.memory.put("key", 1, if_version=wrong)


WRONG_TIMES: list[tuple[str, Callable[[Any], object]]] = [
    ("delay_seconds", lambda c: c.publish("alice", {}, delay_seconds=MINUTE)),
    ("expires_in_seconds", lambda c: c.publish(Publication(payload={}, expires_in_seconds=MINUTE))),
    ("available_at", lambda c: c.publish("alice", {}, available_at=date(2031, 5, 1))),
    ("available_at", lambda c: c.publish("alice", {}, available_at="tomorrow")),
    ("expires_at", lambda c: c.publish("alice", {}, expires_at=datetime(2031, 5, 1))),
    ("timeout", lambda c: c.ask("alice", {}, timeout=MINUTE)),
    ("timeout", lambda c: c.wait_for_result(EVENT, timeout="60")),
    ("silence_seconds", lambda c: c.subscribe(silence_seconds=MINUTE).__enter__()),
    ("wait_seconds", lambda c: c.claim(wait_seconds=MINUTE)),
    ("wait_seconds", lambda c: c.receipts.get(EVENT, wait_seconds="5")),
    ("lease_seconds", lambda c: c.renew(EVENT, 1, lease_seconds=MINUTE)),
    ("delay_seconds", lambda c: c.release(EVENT, 1, delay_seconds=MINUTE)),
    ("delay_seconds", lambda c: c.leases.settle([Settlement(EVENT, 1, Release(MINUTE))])),
    (
        "deadline_seconds",
        lambda c: c.assignments.create({}, capability="a", deadline_seconds=MINUTE),
    ),
    ("lease_seconds", lambda c: Agent(c, print, lease_seconds=MINUTE)),
    ("budget_seconds", lambda _: RetryPolicy(budget_seconds=MINUTE)),
    ("timeout_seconds", lambda _: make_delivery({}).wait_stopped(MINUTE)),
]


def test_value_that_is_not_seconds_or_a_time_is_named(client: Client) -> None:
    unnamed = []
    for name, call in WRONG_TIMES:
        with pytest.raises((ConfigurationError, TypeError, ValueError)) as caught:
            call(client)
        if not str(caught.value).startswith(f"{name} must be "):
            unnamed.append((name, caught.value))

    assert unnamed == []


def test_outcome_waits_for_a_timedelta() -> None:
    assert normalize_release(Release(MINUTE)) == Release(60)
    failure = AttemptFailed("busy", "Later.", delay_seconds=MINUTE)
    assert normalize_release(failure) == AttemptFailed("busy", "Later.", delay_seconds=60)
    assert make_outage("down", MINUTE) == Outage("down", 60)


@pytest.mark.parametrize("variable", ["RESTANTE_CLIENT_ID", "RESTANTE_CLIENT_SECRET"])
@pytest.mark.parametrize("form", ["{} ", " {}"])
def test_space_around_a_credential_is_named(shell: ShellAgent, variable: str, form: str) -> None:
    shell.variables[variable] = form.format(shell.variables[variable])

    output = shell.run("claim", code=2).output

    assert f"({variable}) starts or ends with a space" in output
    assert shell.caller.secret not in output


def test_spaces_around_other_secrets_are_ignored(tmp_path: Path) -> None:
    assert verifier._read_keys([" whsec_YWJj\n", " plain "]) == [b"abc", b" plain "]
    with Database(f" sqlite:///{tmp_path}/shop.db\r") as database:
        assert database.fetch_location() == str((tmp_path / "shop.db").resolve())


@posix_only
@pytest.mark.parametrize(
    ("start", "problem"),
    [
        (b"#!/bin/sh\r\n", "CRLF"),
        (b"#!/usr/bin/env sh\r\n", "CRLF"),
        (b"\xef\xbb\xbf#!/bin/sh\n", "byte order mark"),
        (b"#!/missing/sh\n", "/missing/sh"),
    ],
)
def test_scripts_first_line_is_blamed(tmp_path: Path, start: bytes, problem: str) -> None:
    (script := tmp_path / "handle.sh").write_bytes(start + b"cat\n")
    script.chmod(0o700)

    for argv in [str(script)], ["/bin/sh", "-c", f"{script} | cat"]:
        with pytest.raises(ConfigurationError, match=f"first line of .*handle.sh.*{problem}"):
            check_command(argv)


@posix_only
@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("~/state", "/srv/ana/state"),
        ("~", "/srv/ana"),
        ("/bin:~/bin", "/bin:/srv/ana/bin"),
        ("$HOME/state", "/srv/ana/state"),
        ('"${HOME}/my state"', "/srv/ana/my state"),
        ("'~/$HOME'", "~/$HOME"),
        ('"~/state"', "~/state"),
        ("~8Q~se$HOME$cret", "~8Q~se$HOME$cret"),
    ],
)
def test_env_file_has_the_home_folder_of_a_shell(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, written: str, value: str
) -> None:
    monkeypatch.setenv("HOME", "/srv/ana")
    (path := tmp_path / "listener.env").write_text(f"NAME={written}\n")
    path.chmod(0o600)

    assert read_env_file(path) == {"NAME": value}


def test_env_file_in_utf16_is_named(tmp_path: Path) -> None:
    (path := tmp_path / "listener.env").write_text("NAME=value\n", "utf-16")
    path.chmod(0o600)

    with pytest.raises(click.BadParameter, match="UTF-8"):
        read_env_file(path)


def test_state_directory_is_never_a_folder_named_tilde(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RESTANTE_STATE_DIR", "~/state")

    assert state_root() == state_root(Path("~/state")) == Path.home() / "state"


@pytest.mark.parametrize("words", [("publish", "--to", "bob"), ("ack", EVENT, "--result")])
def test_binary_file_is_explained(tmp_path: Path, words: tuple[str, ...]) -> None:
    (path := tmp_path / "doc.pdf").write_bytes(b"%PDF-1.7\n\x91\x00")

    for argument in f"@{path}", "-":
        result = CliRunner().invoke(main, [*words, argument], path.read_bytes())
        assert "is not UTF-8 text, and files cannot be attached" in result.stderr
        assert "codec" not in result.stderr


def test_argument_may_start_with_a_byte_order_mark(shell: ShellAgent) -> None:
    sent = shell.run("publish", "--to", "alice", "--json", '\ufeff{"order": 17}').stdout

    assert shell.read(json.loads(sent)["events"][0]["event_id"])["payload"] == {"order": 17}


@posix_only
def test_commands_result_may_start_with_a_byte_order_mark(shell: ShellAgent) -> None:
    event_id = shell.publish()

    shell.run_line(r"""restante-agent listen --until-empty --exec "printf '\357\273\277[17]'" """)

    assert shell.caller.get(f"events/{event_id}").json["result"] == [17]


def test_json_error_is_printed_with_its_letters(shell: ShellAgent) -> None:
    shell.variables["RESTANTE_URL"] = "Привет"

    printed = shell.run("claim", "--json", code=2)

    assert "Привет" in printed.stdout


@pytest.mark.parametrize("show", [_json.escape_controls, _json.dumps_printable])
def test_terminal_gets_escapes_only_for_hidden_characters(show: Callable[[str], str]) -> None:
    assert [text for text in ORDINARY if text not in show(text)] == []
    assert [text for text in HIDDEN if not show(text).isprintable()] == []
