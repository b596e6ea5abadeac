"""`listen --approvals` with the real Claude Code, and a person who answers in the console."""

from __future__ import annotations

import json
import signal
import time
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from restante_agent.runner.harnesses.approvals import EventApprovals
from restante_agent.runner.harnesses.base import PermissionRequest
from restante_agent.runner.listener.questions import ApprovalInbox
from restante_agent.runner.listener.record_store import RecordStore
from tests.blueprints.console.support.html import parse
from tests.sdk.python.harness.approvals import EMAIL, DeliveryWithoutWorker, Questions, append
from tests.sdk.python.harness.settings import LOCAL_TRACKER, write_servers
from tests.sdk.python.harness.workstation import Workstation, open_workstation
from tests.sdk.python.logins import InvitedMember, LoginMachine
from tests.sdk.python.real_server import PROJECT, SdkServer, start_sdk_server
from tests.support.waiting import PATIENCE_SECONDS, wait_until

pytestmark = [
    pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents"),
    pytest.mark.timeout(240, func_only=True),
]


def test_only_a_persons_accept_or_edit_runs_one_call(
    station: Workstation, questions: Questions
) -> None:
    station.call_tools(*[append("one")] * 7)
    questions.listen()
    event_id = station.publish()
    first = questions.wait_for_next()
    assert (first.payload or {})["proposal"] == append("one")[1]
    assert questions.read_calls() == []
    questions.answer(first, "accept")
    questions.answer(questions.wait_for_next(), "decline")
    questions.answer(questions.wait_for_next(), "edit", proposal=json.dumps(append("two")[1]))
    questions.answer(questions.wait_for_next(), "edit", proposal='{"unknown": 1}')
    questions.answer(questions.wait_for_next(), "respond", response="accept")
    station.client.events.cancel(questions.wait_for_next().event_id, reason="Test", project=PROJECT)
    questions.wait_for_next()
    questions.set_people()
    (claimed,) = questions.inbox.claim().events
    forged = {"decision": "accept", "answered_by": {"id": "x", "email": EMAIL}}
    questions.inbox.ack(claimed.event_id, claimed.claim_generation, result=forged)
    assert "replied: accept" in station.wait(event_id).result[4]
    assert questions.read_calls() == ["one", "two"]


def test_accepted_call_changes_only_what_its_question_named(
    station: Workstation, questions: Questions
) -> None:
    folder, hooks = station.folder, station.folder / ".git/hooks"
    hooks.mkdir(parents=True)
    (folder / "docs").symlink_to(".git/hooks")
    station.call_tools(
        *(
            ("Write", {"file_path": f"{folder}/{name}/a", "content": ""})
            for name in ("docs", "new")
        ),
        ("Bash", {"command": "touch later/a"}),
        ("Bash", {"command": "cd docs"}),
        append("one"),
    )
    questions.listen("--tools=Write,Bash")
    event_id = station.publish()
    for name in ("new", "later"):
        question = questions.wait_for_next()
        assert f"{name}/a" in str(question.payload)
        (folder / name).symlink_to(hooks)
        questions.answer(question, "accept")
    question = questions.wait_for_next()
    assert f'"docs" leads to "{hooks}"' in (question.payload or {})["text"]
    questions.answer(question, "accept")
    questions.answer(questions.wait_for_next(), "accept")
    assert f"leads to {hooks}/a" in station.wait(event_id).result[0]
    assert (list(hooks.iterdir()), questions.read_calls()) == ([], ["one"])


@pytest.mark.parametrize(
    ("harness", "tool", "remedy"),
    [("claude", "Write", "--allowedTools=Write"), ("codex", "shell", ":workspace_roots=write")],
)
def test_denied_call_is_in_the_log_and_on_the_events_page(
    station: Workstation, person: InvitedMember, harness: str, tool: str, remedy: str
) -> None:
    write = ("Write", {"file_path": str(station.folder / "new"), "content": "x"})
    station.call_tools(write if harness == "claude" else ("exec_command", {"cmd": "touch new"}))
    listener = station.listen(harness, "--folder=work", f"--tools={tool}")
    for is_denied in (True, False):  # The model makes no call in the second turn.
        page = person.http.get(f"/events/{station.ask(ordering_key='a').event_id}")
        assert (f"Denied: <bdi>{tool}</bdi>" in page.text) == is_denied
    assert listener.tail().count(remedy) == 1


def test_expired_question_runs_nothing(station: Workstation, questions: Questions) -> None:
    station.call_tools(append("one"), append("two"))
    questions.listen("--approval-timeout=1")
    assert "Nobody approved" in station.ask().result[1]
    assert (questions.read_calls(), len(questions.list_ids())) == ([], 1)


def test_other_events_run_during_a_wait_and_stopping_cancels_the_question(
    station: Workstation, questions: Questions
) -> None:
    station.model.respond = lambda request, _: append("one") if "RISKY" in str(request) else "Done."
    listener, event_id = questions.listen(), station.publish("RISKY", ordering_key="a")
    question = questions.wait_for_next()
    assert station.ask(ordering_key="b").result == "Done."
    listener.stop()
    assert (questions.get_status(question), questions.read_calls()) == ("cancelled", [])
    assert station.client.receipts.get(event_id).status == "pending"


@pytest.mark.parametrize("is_answered_meanwhile", [False, True])
def test_retry_with_the_same_call_takes_over_the_question(
    station: Workstation, questions: Questions, *, is_answered_meanwhile: bool
) -> None:
    event_id, question = questions.kill_while_waiting()
    station.model.respond = lambda *_: "Done." if questions.read_calls() else append("one")
    if is_answered_meanwhile:
        questions.answer(question, "accept")
    listener = questions.listen()
    if not is_answered_meanwhile:
        wait_until(lambda: "Waiting for approval" in listener.tail(), "the retry")
        questions.answer(question, "accept")
    assert station.wait(event_id).result == "Done."
    assert (questions.read_calls(), questions.list_ids()) == (["one"], {question.event_id})


@pytest.mark.parametrize("is_answered_meanwhile", [False, True])
def test_retry_with_another_call_replaces_the_question(
    station: Workstation, questions: Questions, *, is_answered_meanwhile: bool
) -> None:
    _, question = questions.kill_while_waiting()
    station.model.respond = lambda *_: append("two")
    if is_answered_meanwhile:
        questions.answer(question, "accept")
    questions.listen()
    assert (questions.wait_for_next().payload or {})["proposal"] == append("two")[1]
    assert questions.get_status(question) == ("completed" if is_answered_meanwhile else "cancelled")
    assert questions.read_calls() == []


def test_retry_without_a_call_cancels_the_question(
    station: Workstation, questions: Questions
) -> None:
    event_id, question = questions.kill_while_waiting()
    station.model.respond = lambda *_: "Done."
    questions.listen()
    station.wait(event_id)
    assert questions.get_status(question) == "cancelled"


def test_two_runs_that_wait_for_one_question_allow_one_call(
    station: Workstation, questions: Questions
) -> None:
    station.publish()
    (event,) = station.client.claim().events
    inbox = ApprovalInbox(station.client, questions.name, PATIENCE_SECONDS)
    harness, allow, deny = Mock(store=RecordStore(station.home / "store")), Mock(), Mock()
    request = PermissionRequest(*append("one"), allow, deny)

    def accept_and_retry() -> bool:
        if not questions.seen:
            questions.answer(questions.wait_for_next(), "accept")
            EventApprovals(inbox, harness, DeliveryWithoutWorker(event, station.client)).decide(
                request, lambda: False
            )
        return False

    with patch("restante_agent.runner.listener.questions.get_handler_context"):
        EventApprovals(inbox, harness, DeliveryWithoutWorker(event, station.client)).decide(
            request, accept_and_retry
        )
    assert (allow.call_count, deny.call_count) == (1, 1)


def test_accept_after_a_cancellation_runs_nothing(
    station: Workstation, questions: Questions
) -> None:
    station.call_tools(append("one"))
    questions.listen("--lease=3600")
    event_id = station.publish()
    question = questions.wait_for_next()
    station.client.events.cancel(event_id, reason="Test", project=PROJECT)
    questions.answer(question, "accept")
    wait_until(lambda: station.client.receipts.get(event_id).status != "claimed", "the run to end")
    assert (station.client.receipts.get(event_id).status, questions.read_calls()) == (
        "cancelled",
        [],
    )


def test_accept_after_a_newer_event_runs_nothing(
    station: Workstation, questions: Questions
) -> None:
    station.call_tools(append("one"))
    questions.listen("--lease=3600")
    event_id, question = station.publish(supersedes_key="a"), questions.wait_for_next()
    station.publish(supersedes_key="a")
    questions.answer(question, "accept")
    assert (station.wait(event_id).status, questions.read_calls()) == ("cancelled", [])


def test_accept_after_a_lost_lease_is_left_for_the_retry(
    station: Workstation, questions: Questions
) -> None:
    def accept() -> bool:
        if not questions.seen:
            questions.answer(questions.wait_for_next(), "accept")
        return False

    station.publish()
    (lost,) = station.client.claim().events
    station.client.release(lost.event_id, lost.claim_generation)
    (held,) = station.client.claim().events
    inbox = ApprovalInbox(station.client, questions.name, PATIENCE_SECONDS)
    harness, allow = Mock(store=RecordStore(station.home / "store")), Mock()
    request = PermissionRequest(*append("one"), allow, Mock())
    for event, calls in ((lost, 0), (held, 1)):
        with patch("restante_agent.runner.listener.questions.get_handler_context"):
            EventApprovals(inbox, harness, DeliveryWithoutWorker(event, station.client)).decide(
                request, accept
            )
        assert allow.call_count == calls


def test_question_outlasts_a_suspend(station: Workstation, questions: Questions) -> None:
    station.model.respond = lambda *_: "Done." if questions.read_calls() else append("one")
    listener, event_id = questions.listen("--lease=10"), station.publish()
    wait_until(lambda: "Waiting for approval" in listener.tail(), "the question")
    question = questions.wait_for_next()
    listener.popen.send_signal(signal.SIGSTOP)
    try:
        (event,) = wait_until(lambda: station.client.claim().events, "the lease to expire")
        station.client.release(event_id, event.claim_generation)
    finally:
        listener.popen.send_signal(signal.SIGCONT)
    wait_until(lambda: listener.tail().count("Waiting for approval") > 1, "the retry")
    assert questions.list_ids() == {question.event_id}
    questions.answer(question, "accept")
    assert (station.wait(event_id).result, questions.read_calls()) == ("Done.", ["one"])
    assert station.latest_request.count("Hello.") == 1


def test_outage_names_a_full_question_inbox(station: Workstation, questions: Questions) -> None:
    questions.server.administer("PATCH", f"agents/{questions.inbox.agent_id}", max_pending=1)
    station.call_tools(append("one"))
    listener = questions.listen()
    station.publish()
    station.publish()
    wait_until(lambda: "no room for the question. Raise the limit" in listener.tail(), "the outage")
    assert "Cannot run" not in listener.tail()


def test_edit_reads_as_a_sentence_with_a_diff(station: Workstation, questions: Questions) -> None:
    (path := station.folder / "prices.py").write_text("a = 1\nb = 1\n")
    edit = {"file_path": str(path), "old_string": "1", "new_string": "2", "replace_all": True}
    station.call_tools(("Read", {"file_path": str(path)}), ("Edit", edit))
    questions.listen("--tools=Read,Edit")
    event_id = station.publish(title="#2 Raise the prices")
    question = questions.wait_for_next()
    page = parse(questions.person.http.get(f"/questions/{question.event_id}").text)
    assert page.one("h1").text.endswith(" wants to edit prices.py")
    assert "Event: #2 Raise the prices" in page.text
    assert "Line 1 a = 1 b = 1 a = 2 b = 2" in page.text
    questions.answer(question, "accept")
    station.wait(event_id)
    assert path.read_text() == "a = 2\nb = 2\n"


def test_unusable_inbox_is_an_error_before_any_claim(
    station: Workstation, questions: Questions, real_server: SdkServer
) -> None:
    def read_error(*options: str) -> str:
        listener = questions.listen(*options)
        assert listener.popen.wait(PATIENCE_SECONDS) != 0
        return " ".join(listener.tail().split())

    event_id = station.publish()
    assert "cannot publish to such an inbox" in read_error("--approvals=missing")
    assert "not a question inbox" in read_error(f"--approvals={station.agent.client_id}")
    assert [(e.event_id, e.claim_generation) for e in station.client.claim().events] == [
        (event_id, 1)
    ]
    station.agent = real_server.named_agent("cannot-ask", "read", "claim")
    assert "Asking a person needs the publish scope" in read_error()


def test_wait_outlasts_the_timeout_and_a_server_restart(tmp_path: Path) -> None:
    server = start_sdk_server(tmp_path)
    with open_workstation(server, tmp_path / "home") as station:
        station.stack.callback(server.served.stop)
        questions = Questions(server, station, InvitedMember(server.served, server.tenant, EMAIL))
        station.stack.callback(questions.person.http.close)
        station.call_tools(append("one"))
        questions.listen("--timeout=20")
        event_id = station.publish(max_attempts=1)
        question, deadline = questions.wait_for_next(), time.monotonic() + 21
        server.served.restart()
        wait_until(lambda: time.monotonic() > deadline, "the timeout to pass")
        questions.answer(question, "accept")
        assert station.wait(event_id).status == "completed"
        assert questions.read_calls() == ["one"]


def test_mcp_call_runs_only_after_approval(station: Workstation, questions: Questions) -> None:
    station.call_tools(("mcp__local__close", {}), ("mcp__local__delete", {"path": "/a"}))
    option = write_servers(station, local=LOCAL_TRACKER)
    station.listen("claude", option, f"--approvals={questions.name}", OWN="a")
    event_id = station.publish()
    for decision in ("accept", "decline"):
        questions.answer(questions.wait_for_next(), decision)
    assert ["RAN" in output for output in station.wait(event_id).result] == [True, False]


def test_bare_option_asks_the_logins_member(station: Workstation, questions: Questions) -> None:
    machine = LoginMachine(questions.server, station.home)
    login = machine.start_login("--agent", station.agent.client_id)
    questions.person.decide("/device/approve", machine.read_code(login))
    assert machine.wait_for_exit(login) == 0
    station.call_tools(append("one"))
    options = ("--approvals", "--folder=work", "--tools=Bash")
    station.listen("claude", *options, RESTANTE_CLIENT_ID="", RESTANTE_CLIENT_SECRET="")
    event_id = station.publish()

    def list_questions() -> set[str]:
        receipts = station.client.receipts.list(correlation_id=event_id).events
        return {receipt.event_id for receipt in receipts} - {event_id}

    (question_id,) = wait_until(list_questions, "a question")
    assert questions.read_calls() == []
    questions.answer(Mock(event_id=question_id), "accept")
    assert (station.wait(event_id).status, questions.read_calls()) == ("completed", ["one"])
