"""`listen --on-result` and `--confirm`, with a real server and a person in the console."""

from __future__ import annotations

import asyncio
import html
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from unittest.mock import AsyncMock, MagicMock, Mock
from uuid import uuid4

import psutil
import pytest
from click.testing import CliRunner

from restante_agent import Ack, Reject, Release
from restante_agent.cli.listen import listen as listen_command
from restante_agent.cli.service import parse_plan
from restante_agent.errors import ConfigurationError, Stopped
from restante_agent.runner.listener.questions import ApprovalInbox
from restante_agent.runner.listener.results.handler import ResultCommand, ResultHandler, ResultStore
from restante_agent.runner.listener.wait_socket import WaitSocket
from restante_agent.types import RunReport, StopReason
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.journal import Journal
from restante_agent.worker.renewer import LeaseRenewer
from tests.blueprints.console.support.html import parse
from tests.sdk.python.command_line import COMMAND
from tests.sdk.python.harness.approvals import DeliveryWithoutWorker, Questions
from tests.sdk.python.harness.workstation import Workstation, open_workstation
from tests.sdk.python.logins import LoginMachine
from tests.sdk.python.real_server import PROJECT, start_sdk_server
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.programs.ntfy import run_ntfy
from tests.support.programs.unavailable import run, skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(240, func_only=True)]

POST = 'cat "$RESTANTE_RESULT_FILE" >> posts; echo >> posts'
HOSTILE = ["$(touch a) `touch a`", "@/etc/passwd", "-o a", "<!channel> &lt;", "'\"; touch a\n\\n é"]
LONG = "Обзор <レビュー> 🙂 " * 700
TOKENS = {
    name: f"private-{name}"
    for name in ("GH_TOKEN", "GITHUB_TOKEN", "SLACK_WEBHOOK_URL", "NTFY_TOKEN", "ANY_NAME")
}


def listen(station: Workstation, *options: str, env: dict[str, str] | None = None) -> Process:
    handler = "--exec=echo run >> runs; echo Draft"
    argv = [*COMMAND, "listen", handler, f"--on-result={POST}", "--drain=0", *options]
    env = env or station.agent.environment(station.home / "state") | TOKENS
    process = Process(argv, log=station.home / f"{uuid4()}.log", env=env, cwd=station.home)
    station.stack.callback(lambda: print(process.tail()))  # noqa: T201 - shown if the test fails
    station.stack.callback(process.stop)
    return process


def confirm(questions: Questions, *options: str) -> Process:
    return listen(questions.station, "--confirm=Post?", "--approvals", questions.name, *options)


def read_lines(station: Workstation, name: str) -> list[str]:
    path = station.home / name
    return path.read_text().splitlines() if path.exists() else []


def list_saved(station: Workstation) -> list[Path]:
    return list(station.home.glob("state/**/results/*"))


def claim(station: Workstation) -> WorkerDelivery:
    station.publish()
    return DeliveryWithoutWorker(station.client.claim().events[0], station.client)


def build_handler(
    station: Workstation, model: Mock, command: Mock, inbox: ApprovalInbox | None = None
) -> ResultHandler:
    store = ResultStore(station.home / "state/results", station.client)
    return ResultHandler(model, station.client, store, "Post?", inbox, Mock(deliver=command))


def test_only_a_persons_accept_or_edit_is_posted(
    station: Workstation, questions: Questions
) -> None:
    confirm(questions)
    asked = [(station.publish(), questions.wait_for_next()) for _ in range(5)]
    accepted, edited, declined, replied, _ = (question for _, question in asked)
    assert accepted.payload == {"text": "Post?", "proposal": "Draft"}
    assert accepted.causation_id == asked[0][0]
    assert {path.stat().st_mode & 0o777 for path in list_saved(station)} == {0o600}
    questions.answer(accepted, "accept")
    assert station.wait(asked[0][0]).result == "Draft"
    questions.answer(edited, "edit", proposal="Better")
    questions.answer(declined, "decline")
    questions.answer(replied, "respond", response="A private remark")
    questions.set_people()
    (claimed,) = questions.inbox.claim().events
    questions.inbox.ack(claimed.event_id, claimed.claim_generation, result={"decision": "accept"})
    receipts = [station.wait(event_id) for event_id, _ in asked[1:]]
    assert [r.result for r in receipts] == ["Better", {"declined": True}, None, None]
    assert all("not_confirmed" in str(r.last_error) for r in receipts[2:])
    assert "private remark" not in str(receipts)
    assert read_lines(station, "posts") == ["Draft", "Better"]
    assert not list_saved(station)


def test_retry_repeats_only_the_command(station: Workstation, questions: Questions) -> None:
    station.write(
        "post.sh",
        'cat >> tries; echo "Bad $GH_TOKEN from-keychain" >&2\n'
        "case $(grep -c . tries) in 1) exit 75;; *) exit 3;; esac",
    )
    listener = confirm(questions, "--on-result=sh post.sh", "--delay=0", "--fenced")
    event_id = station.publish(max_attempts=2)
    questions.answer(questions.wait_for_next(), "edit", proposal="Better")
    receipt = station.wait(event_id)
    tries = [json.loads(line) for line in read_lines(station, "tries")]
    assert [(t["event_id"], t["result"]) for t in tries] == [(event_id, "Better")] * 3
    assert (read_lines(station, "runs"), len(questions.list_ids())) == (["run"], 1)
    assert "on_result_exit_3" in str(receipt.last_error)
    assert "from-keychain" not in str(receipt.raw)
    assert "Bad [hidden] from-keychain" in listener.tail(100)


def test_lost_ack_does_not_repeat_the_command(tmp_path: Path) -> None:
    server = start_sdk_server(tmp_path)
    with open_workstation(server, tmp_path / "home") as station:
        station.stack.callback(server.served.stop)
        listener = listen(station, f"--on-result={POST}; until [ -e go ]; do sleep 0.1; done")
        event_id = station.publish()
        wait_until(lambda: read_lines(station, "posts"), "the command")
        server.served.stop()
        (station.home / "go").touch()
        (path,) = station.home.glob("state/**/record.sqlite3")
        with closing(Journal(path)) as journal:
            wait_until(lambda: journal.find(event_id), "the command to succeed")
        listener.kill_group()
        server.served.restart()
        assert station.client.receipts.get(event_id).status == "claimed"
        listen(station)
        assert station.wait(event_id).result == "Draft"
        assert (read_lines(station, "runs"), read_lines(station, "posts")) == (["run"], ["Draft"])


def test_dropping_an_undelivered_result_is_logged(
    station: Workstation, caplog: pytest.LogCaptureFixture
) -> None:
    event = claim(station).event
    store = ResultStore(station.home / "state/results", station.client)
    store.put(event, '"Draft"')
    caplog.set_level("INFO")
    station.client.release(event.event_id, event.claim_generation)
    station.client.events.cancel(event.event_id, reason="Test", project=PROJECT)
    store.clean()
    assert f"status=cancelled event_id={event.event_id}" in caplog.text


def test_outage_uses_no_attempt_and_a_skipped_event_is_not_posted(station: Workstation) -> None:
    listen(station, "--only-if=grep -q Hello", f"--on-result=mkdir down && exit 69; {POST}")
    assert station.ask("Other").result == {"skipped": True}
    assert station.ask().result == "Draft"
    assert (read_lines(station, "runs"), read_lines(station, "posts")) == (["run"], ["Draft"])


def test_logins_member_is_asked_and_a_redrive_keeps_the_result(
    station: Workstation, questions: Questions
) -> None:
    machine, person = LoginMachine(questions.server, station.home), questions.person
    login = machine.start_login("--agent", station.agent.client_id)
    person.decide("/device/approve", machine.read_code(login))
    assert machine.wait_for_exit(login) == 0
    listen(
        station,
        "--confirm=Post?",
        f"--on-result=mkdir failed && exit 1; {POST}",
        env=machine.environment,
    )
    event_id = station.publish(max_attempts=1)

    def list_open() -> list[str]:
        receipts = station.client.receipts.list(correlation_id=event_id).events
        return [r.event_id for r in receipts if r.status == "pending" and r.event_id != event_id]

    for decision, error in (("respond", "not_confirmed"), ("accept", "on_result_exit_1")):
        (question_id,) = wait_until(list_open, "a question")
        typed = {"response": "Later."} if decision == "respond" else {}
        questions.answer(Mock(event_id=question_id), decision, **typed)
        assert error in str(station.wait(event_id).last_error)
        person.page = parse(person.http.get("/quarantine/redrive", params={"event": event_id}).text)
        person.send("/quarantine/redrive", audit_reason="Test")
    wait_until(lambda: station.client.receipts.get(event_id).result == "Draft", "the result")
    assert (read_lines(station, "runs"), read_lines(station, "posts")) == (["run"], ["Draft"])


def test_accepted_numbers_are_exact_and_the_filter_runs_once(
    station: Workstation, questions: Questions
) -> None:
    text = '{"amount":0.123456789012345678900}'
    confirm(questions, f"--exec=echo '{text}'", "--only-if=mkdir filtered")
    event_id = station.publish()
    questions.answer(questions.wait_for_next(), "accept")
    station.wait(event_id)
    assert read_lines(station, "posts") == [text]


def test_accept_of_another_handlers_question_confirms_nothing(
    station: Workstation, questions: Questions
) -> None:
    event, payload = claim(station).event, {"text": "Is this spam?", "proposal": "Spam"}
    station.client.release(event.event_id, 1, ask={"to": questions.name, "payload": payload})
    questions.answer(questions.wait_for_next(), "accept")
    confirm(questions)
    assert questions.wait_for_next().payload == {"text": "Post?", "proposal": "Draft"}
    assert read_lines(station, "posts") == []


@pytest.mark.parametrize("wording", [None, "Publish?"])
def test_listener_with_other_options_follows_the_answer(
    station: Workstation, questions: Questions, wording: str | None
) -> None:
    station.publish()
    assert confirm(questions, "--until-empty").popen.wait(120) == 0
    questions.answer(questions.wait_for_next(), "edit", proposal="Better")
    options = [f"--confirm={wording}", "--approvals", questions.name] if wording else []
    assert listen(station, "--until-empty", *options).popen.wait(120) == 0
    assert (read_lines(station, "runs"), read_lines(station, "posts")) == (["run"], ["Better"])


def test_question_of_an_older_listener_is_replaced(
    station: Workstation, questions: Questions
) -> None:
    key = f"confirmation:{station.publish()}"
    station.client.publish(questions.name, {"text": "Post?"}, supersedes_key=key)
    old = questions.wait_for_next()
    confirm(questions)
    questions.wait_for_next()
    assert questions.get_status(old) == "cancelled"


@pytest.mark.parametrize("asks", [False, True])
def test_unusable_result_is_neither_asked_about_nor_posted(
    station: Workstation, questions: Questions, *, asks: bool
) -> None:
    model, command = Mock(), Mock()
    inbox = ApprovalInbox(station.client, questions.name, 600) if asks else None
    handler = build_handler(station, model, command, inbox)
    for action in (Ack(), Ack(" \n"), Release(1), Reject("No.")):
        model.return_value = action
        assert handler(delivery := claim(station)) == action
        assert delivery.run == (RunReport(skipped=True) if isinstance(action, Ack) else None)
    for size in (256 * 1024, 2_000_000):
        model.return_value = Ack("a" * size)
        assert "result_too_large" in str(handler(claim(station)))
    assert (command.call_count, questions.list_ids()) == (0, set())


def test_result_of_a_lost_lease_is_posted_only_by_the_retry(station: Workstation) -> None:
    model, command, lost = Mock(return_value=Ack("a" * 200_000)), Mock(), claim(station)
    handler = build_handler(station, model, command)
    lost.run = RunReport(cost_usd=1.0)
    lost.stop(StopReason.LEASE_LOST)
    with pytest.raises(Stopped):
        handler(lost)
    assert (command.call_count, lost.run) == (0, RunReport(cost_usd=1.0))
    reports = []
    command.side_effect = lambda delivery, _: reports.append(delivery.run)
    handler(DeliveryWithoutWorker(lost.event, station.client))
    assert (model.call_count, reports) == (1, [RunReport(step="Delivering the result")])
    handler(DeliveryWithoutWorker(replace(lost.event, payload="Other"), station.client))
    assert model.call_count == 2


@pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents")
@pytest.mark.parametrize("harness", ["claude", "codex"])
def test_only_the_command_has_the_tokens(
    station: Workstation, questions: Questions, harness: str
) -> None:
    seen: dict[str, str] = {}

    def respond(*_: object) -> str:
        for child in psutil.Process(listener.pid).children(recursive=True):
            with suppress(psutil.Error):
                seen.update(child.environ())
        return "Draft"

    station.model.respond = respond
    station.configure(
        station.model.url,
        claude={"apiKeyHelper": "echo $OWN_KEY"},
        codex='model_providers.scripted.env_http_headers.Key = "OWN_KEY"\n',
    )
    post = f"--on-result=mkdir failed && exit 1; {POST}; echo $GH_TOKEN >> posts"
    options = (post, "--confirm=Post?", f"--approvals={questions.name}")
    listener = station.listen(harness, *options, **TOKENS, OWN_KEY="own")
    event_id = station.publish()
    question, calls = questions.wait_for_next(), len(station.model.requests)
    questions.answer(question, "accept")
    assert station.wait(event_id).result == "Draft"
    assert read_lines(station, "posts") == ["Draft", TOKENS["GH_TOKEN"]]
    assert (seen["OWN_KEY"], seen.keys() & TOKENS) == ("own", set())
    assert len(station.model.requests) == calls


@pytest.fixture
def receiver() -> Iterator[tuple[str, list[tuple[str | None, str]]]]:
    """Yield a URL, and the Authorization header and the body of each request to it."""
    received: list[tuple[str | None, str]] = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"])).decode()
            received.append((self.headers["Authorization"], body))
            self.send_response(500 if "refuse" in body else 200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/topic", received
        server.shutdown()


@pytest.mark.parametrize("service", ["Slack", "ntfy"])
def test_recipe_posts_a_hostile_result_as_text(
    station: Workstation,
    receiver: tuple[str, list[tuple[str | None, str]]],
    monkeypatch: pytest.MonkeyPatch,
    service: str,
) -> None:
    for program in ("jq", "curl"):
        skip_if_unavailable(partial(run, [program, "--version"], failing=f"It needs {program}"))
    (url, received), delivery = receiver, claim(station)
    monkeypatch.chdir(station.folder)
    environ = {
        "PATH": os.environ["PATH"],
        "SLACK_WEBHOOK_URL": url,
        "NTFY_URL": url,
        "NTFY_TOKEN": "t",
    }
    command = ResultCommand(
        ["sh", str(ROOT / f"examples/post_to_{service.lower()}.sh")],
        environ,
        0,
        600,
        fenced=False,
        wait_socket=WaitSocket(),
        directory=station.folder,
    )
    for text in [*HOSTILE, LONG] if service == "Slack" else HOSTILE:
        assert isinstance(command.deliver(delivery, json.dumps(text)), Ack)
        if service == "Slack":
            assert json.loads(received[-1][1])["text"] == html.escape(text, quote=False)
        else:
            assert received[-1] == ("Bearer t", text)
    assert "on_result_exit_22" in str(command.deliver(delivery, '{"refuse": 1.10}'))
    assert "1.10}" in received[-1][1]
    assert not list(station.folder.iterdir())


def test_ntfy_recipe_sends_the_start_of_a_long_result(tmp_path: Path) -> None:
    def send(text: str, token: str) -> subprocess.CompletedProcess[str]:
        (tmp_path / "result").write_text(text)
        environ = {
            "PATH": os.environ["PATH"],
            "CURL_CA_BUNDLE": str(ntfy.ca_file),
            "RESTANTE_RESULT_FILE": str(tmp_path / "result"),
            "NTFY_URL": ntfy.url,
            "NTFY_TOKEN": token,
        }
        argv = ["sh", str(ROOT / "examples/post_to_ntfy.sh")]
        return subprocess.run(argv, env=environ, capture_output=True, text=True, check=False)

    skip_if_unavailable(partial(run, ["jq", "--version"], failing="looking for jq"))
    with run_ntfy(tmp_path) as ntfy:
        for text in (LONG, "a" * 5000, "a" + "🙂" * 2000):
            assert send(text, ntfy.token).returncode == 0
            start = text.encode()[:4000].decode(errors="ignore")
            assert ntfy.read_messages()[-1]["message"] == f"{start}… (cut short)"
        assert "unauthorized" in send("a", "wrong").stderr


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("--print --on-result=cat", "--print cannot be combined"),
        ("--print --confirm=Post?", "--print cannot be combined"),
        ("--exec=cat --on-result=", "--on-result command is empty"),
        ("--exec=cat --on-result=./missing", "Cannot find the program"),
        ("--exec=cat --confirm=", "--confirm needs a question"),
        ("--exec=cat --confirm --on-result=cat", "--confirm needs a question"),
        ("--exec=cat --approvals", "needs --harness claude or --confirm"),
        ("--exec=cat --approvals --confirm=Post?", "has no effect"),
        ("--exec=cat --on-result=cat --approval-timeout=1", "needs --approvals or --confirm"),
        ("--harness=claude --prompt=A --tools=Edit --approvals --approval-timeout=72001", "72000"),
    ],
)
def test_option_without_an_effect_is_an_error(options: str, error: str) -> None:
    result = CliRunner().invoke(listen_command, [*options.split(), "--check=options"])
    assert error in f"{result.output}{result.exception}"


def test_service_needs_the_commands_variables_and_records_no_webhook_url(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("TOPIC", "alerts")
    words = ["listen", f"--state-dir={tmp_path}", "--exec=cat", "--confirm=Post?", "--on-result"]
    assert "TOPIC" in parse_plan([*words, 'cp "$RESTANTE_RESULT_FILE" "$TOPIC"']).missing
    with pytest.raises(ConfigurationError, match="--on-result contains"):
        parse_plan([*words, "curl https://hooks.slack.com/services/T0/B0/a"])


WAIT = "touch started; until [ -e go ]; do sleep 0.1; done; echo Draft"


@pytest.mark.parametrize("lease", [5, 3600])
def test_result_of_a_superseded_event_is_not_posted(station: Workstation, lease: int) -> None:
    listen(station, f"--exec={WAIT}", f"--lease={lease}")
    older = station.publish(supersedes_key="a")
    wait_until((station.home / "started").exists, "the run")
    newer = station.publish(supersedes_key="a")
    if lease == 5:  # A renewal stops the run. Otherwise, the check before posting does.
        station.wait(older)
    (station.home / "go").touch()
    assert [station.wait(id_).status for id_ in (older, newer)] == ["cancelled", "completed"]
    assert read_lines(station, "posts") == ["Draft"]


@pytest.mark.parametrize("is_asked", [True, False])
def test_superseding_stops_no_ordinary_handler(*, is_asked: bool) -> None:
    event = Mock(lease_remaining_ms=1000, claim_generation=1, saved_generation=0, attempts=1)
    delivery, client = WorkerDelivery(event), Mock()
    delivery.stops_if_superseded = is_asked
    client.with_options().renew = AsyncMock(return_value=Mock(raw={"superseded": True}))
    asyncio.run(LeaseRenewer(client, MagicMock(), consumer="a", lease_seconds=60).renew(delivery))
    assert delivery.stopped == is_asked
