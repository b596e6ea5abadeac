"""`listen --only-if`, with real commands as filters."""

from __future__ import annotations

import shlex
import sys
from functools import partial
from pathlib import Path

import pytest

from tests.docs.pages import blocks
from tests.sdk.python.command_line import Cli
from tests.support.paths import ROOT
from tests.support.programs.unavailable import run, skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

LISTEN = ("listen", "--until-empty", "--exec", "echo handled")


def test_jq_passes_only_trusted_authors(cli: Cli) -> None:
    skip_if_unavailable(partial(run, ["jq", "--version"], failing="The test needs jq"))
    reference = blocks(ROOT / "docs/reference/listen.md")
    (example,) = (block for block in reference if "--only-if" in block.heading)
    inbox = cli.server.inbox
    trusted = inbox.publish({"pull_request": {"author_association": "MEMBER"}})
    others = [
        inbox.publish({"pull_request": {"author_association": "NONE", "title": "MEMBER"}}),
        inbox.publish({"text": '{"pull_request":{"author_association":"OWNER"'}),
        inbox.publish({"zen": "A ping has no author."}),
    ]
    process = cli.run(*LISTEN, "--fenced", "--only-if", shlex.split(example.text)[-1])
    assert process.stdout == "claimed 4, acked 4, skipped 3\n"
    assert inbox.rows[trusted].result == "handled"
    for event_id in others:
        assert inbox.rows[event_id].result == {"skipped": True}
        assert f"Skipped by --only-if event_id={event_id}" in process.stderr


def test_broken_filter_neither_handles_nor_skips_an_event(cli: Cli) -> None:
    inbox = cli.server.inbox
    command = f"""case $RESTANTE_EVENT_TYPE in
        exit_1) '{sys.executable}' -c 'import missing_module';;
        exit_5) exit 5;;
        exit_127) /nowhere/program;;
        signal_9) kill -9 $$;;
        busy) exit 75;;
    esac"""
    endings = ("exit_1", "exit_5", "exit_127", "signal_9")
    rows = {name: inbox.rows[inbox.publish(type=name, max_attempts=1)] for name in endings}
    busy = inbox.rows[inbox.publish(type="busy", max_attempts=1)]
    counts = cli.json(*LISTEN, "--delay", "600", "--only-if", command)
    assert (counts["acked"], counts["skipped"]) == (0, 0)
    for name, row in rows.items():
        assert (row.status, row.last_error["code"]) == ("quarantined", f"only_if_{name}")
    assert (busy.status, busy.last_error) == ("pending", None)


def test_filter_reports_an_outage_with_exit_code_69(cli: Cli) -> None:
    row = cli.server.inbox.rows[cli.server.inbox.publish(max_attempts=1)]
    process = cli.run(*LISTEN, "--give-up", "0", "--only-if", "echo GitHub is down >&2; exit 69")
    assert "Cause: GitHub is down" in process.stderr
    assert (process.returncode, row.status, row.last_error) == (69, "pending", None)


def test_skipped_event_does_not_end_an_outage(cli: Cli, tmp_path: Path) -> None:
    inbox, command = cli.server.inbox, 'test "$RESTANTE_EVENT_TYPE" = wanted'
    inbox.publish(type="wanted")
    unwanted = inbox.rows[inbox.publish(type="unwanted")]
    listener = cli.start("listen", "--exec", "exit 69;", "--only-if", command, log=tmp_path / "log")
    wait_until(lambda: unwanted.status == "completed", "the skip", timeout_seconds=60)
    listener.stop()
    assert "An outage began" in listener.tail()
    assert "The outage ended" not in listener.tail()


def test_filter_that_times_out_fails_the_attempt(cli: Cli) -> None:
    row = cli.server.inbox.rows[cli.server.inbox.publish(max_attempts=1)]
    cli.json(*LISTEN, "--timeout", "0.1", "--only-if", "sleep 600")
    assert (row.last_error["code"], row.last_error["outcome"]) == ("only_if_timeout", "none")


def test_filter_that_is_stopped_skips_nothing(cli: Cli, tmp_path: Path) -> None:
    row, started = cli.server.inbox.rows[cli.server.inbox.publish()], tmp_path / "started"
    command = f"trap 'exit 1' TERM; touch '{started}'; while :; do sleep 0.05; done"
    listener = cli.start(*LISTEN, "--drain", "0", "--only-if", command, log=tmp_path / "log")
    wait_until(started.exists, "the filter starts")
    listener.popen.terminate()
    listener.popen.wait(60)
    assert (row.status, row.last_error) == ("pending", None)


@pytest.mark.parametrize("option", ["--exec", "--only-if"])
def test_failing_command_sends_no_secret_of_its_environment(cli: Cli, option: str) -> None:
    row = cli.server.inbox.rows[cli.server.inbox.publish(max_attempts=1)]
    cli.environment["CRM_TOKEN"] = "correct-horse"
    process = cli.run(*LISTEN, option, 'echo "401 for $CRM_TOKEN" >&2; exit 3')
    assert "401 for [hidden]" in str(row.last_error)
    assert "correct-horse" not in str(row.last_error) + process.stderr


def test_filter_gets_no_secret_even_if_the_handler_does(cli: Cli) -> None:
    row = cli.server.inbox.rows[cli.server.inbox.publish()]
    cli.json(*LISTEN, "--pass-credentials", "--only-if", 'test -z "$RESTANTE_CLIENT_SECRET"')
    assert row.result == "handled"


@pytest.mark.parametrize(
    ("command", "message"),
    [("/nowhere/jq -e .", "'/nowhere/jq'"), ("", "The --only-if command is empty.")],
)
def test_unusable_filter_claims_nothing(cli: Cli, command: str, message: str) -> None:
    cli.server.inbox.publish()
    process = cli.run(*LISTEN, "--only-if", command)
    assert process.returncode == 2
    assert message in process.stderr
    assert cli.server.inbox.count("/claim") == 0
