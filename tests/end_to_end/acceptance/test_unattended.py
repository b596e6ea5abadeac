"""The real Claude Code and Codex work through a backlog of webhooks while nobody watches.

Only ordinary options shorten the waits: the project's backoff and the harnesses' retries.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from restante_agent import Publication
from tests.end_to_end.acceptance.stepped_model import Push
from tests.end_to_end.acceptance.unattended import MEMBER, UnattendedSystem
from tests.sdk.python.harness.workstation import list_descendants
from tests.support.processes import Process, is_running
from tests.support.scripted_model import TOO_LONG, UNAVAILABLE, usage_limit
from tests.support.serving import Serve
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents"),
    pytest.mark.timeout(900),
    pytest.mark.parametrize("harness", ["claude", "codex"]),
]

LAST_PUSH = 5
PUSHES = [Push(pull, number) for number in range(1, LAST_PUSH + 1) for pull in range(1, 11)]
OPTIONS = {"claude": ("--folder=work", "--tools=Write", "--approvals=approvals"), "codex": ()}


@pytest.fixture
def system(serve: Serve, migrated_database_url: str, tmp_path: Path) -> Iterator[UnattendedSystem]:
    with ExitStack() as stack:
        yield UnattendedSystem(stack, serve, migrated_database_url, tmp_path)


def fail_provider(system: UnattendedSystem) -> None:
    """Let the provider be down for two tries, and then report a usage limit."""
    for cause in ("503", "503", "(usage|5-hour) limit"):
        system.model.reply_next(
            UNAVAILABLE if cause == "503" else usage_limit(int(time.time()) + 5)
        )
        system.model.peek_call()  # The listener has waited, and tries again.
        assert re.search(cause, system.read_outage_reason())


def kill_listener(system: UnattendedSystem, listener: Process) -> Push:
    """Kill the listener while its harness waits for the model. Return the interrupted push."""
    call = system.model.take_call()
    for push in system.model.reviews:  # Exactly one event is interrupted.
        system.wait_for_event(push, "completed")
    system.wait_for_event(call.push, "claimed")
    children = list_descendants(listener)
    assert children
    listener.kill()
    wait_until(lambda: not any(map(is_running, children)), "the harness to exit")
    call.reply.set_result("This answer comes too late.")
    return call.push


def restart_server(system: UnattendedSystem, listener: Process) -> None:
    """Kill the server, and start it again after the harness has finished a review."""
    call = system.model.take_call()
    children = list_descendants(listener)
    system.server.kill()
    system.model.review(call)
    wait_until(lambda: not any(map(is_running, children)), "the harness to exit")
    wait_until(lambda: "server became unavailable" in listener.tail(), "the listener to notice")
    system.server.restart()


def delete_conversation(system: UnattendedSystem, harness: str) -> Push:
    """Delete the transcript of an idle pull request. Return the push that would continue it."""
    running = system.model.peek_call().push
    latest = {push.pull_request: push for push in system.model.reviews}
    latest.pop(running.pull_request, None)
    push = next(push for push in latest.values() if push.number < LAST_PUSH - 1)
    transcripts = system.laptop.home.glob(f".{harness}/*s/**/*.jsonl")
    review = str(system.model.reviews[push].reply.result())
    (transcript,) = (path for path in transcripts if review in path.read_text())
    transcript.unlink()
    return Push(push.pull_request, push.number + 1)


def approve_tool_call(system: UnattendedSystem) -> None:
    """Let the model write a file. The member accepts after all other pull requests are done."""
    file, text = system.laptop.folder / "fix.txt", "An approved change."
    asking = system.model.reply_next(("Write", {"file_path": str(file), "content": text}))
    system.model.review_until(len(PUSHES) - (LAST_PUSH - asking.number + 1))
    (message,) = system.wait_for_notifications(1)
    assert message["title"] == "Restante: 1 question is waiting"
    assert not re.search(f"{text}|{file.name}|Pull request", str(message))
    assert not file.exists()

    system.phone.accept_call(message["click"], "Write", text)
    assert system.model.peek_call().push == asking
    assert file.read_text() == text
    (question,) = system.approvals.events.list().events
    assert system.inbox.receipts.get(question.event_id).raw["answered_by"]["email"] == MEMBER


def assert_conversations_continued(system: UnattendedSystem, restarted: Push) -> None:
    """Assert that each review saw exactly the earlier reviews of its own conversation."""
    reviews = system.model.reviews
    for push, call in reviews.items():
        is_restarted = push.pull_request == restarted.pull_request and push >= restarted
        first = restarted.number if is_restarted else 1
        seen = [other for other in reviews if str(reviews[other].reply.result()) in call.text]
        assert seen == [Push(push.pull_request, number) for number in range(first, push.number)]


def test_fifty_webhooks_complete_once_despite_faults(
    system: UnattendedSystem, harness: str
) -> None:
    model, approvals = system.model, int(harness == "claude")
    system.deliver(PUSHES)
    first = system.laptop.listen(harness, *OPTIONS[harness])
    model.review_until(9)  # The outage meets both new and continued conversations.
    fail_provider(system)
    model.review_until(15)
    assert re.findall(r"outage (began|ended)", first.log.read_text()) == ["began", "ended"]

    interrupted = kill_listener(system, first)
    second = system.laptop.listen(harness, *OPTIONS[harness])  # A service manager would do this.
    model.review_until(18)
    restart_server(system, second)
    model.review_until(24)
    restarted = delete_conversation(system, harness)
    model.review_until(35)
    if approvals:
        approve_tool_call(system)
    model.review_until(50)

    for push in PUSHES:
        event = system.wait_for_event(push, "completed")
        assert event.result == model.reviews[push].reply.result()
        assert event.attempts == (2 if push == interrupted else 1), push
        # A quarantine, a redrive or another action of a member would be in the timeline.
        assert {entry.kind for entry in event.timeline} <= {"outage", "released"}
    assert "consumer_lost" in str(system.wait_for_event(interrupted, "completed").raw)
    assert_conversations_continued(system, restarted)
    assert second.stop() == 0
    assert second.log.read_text().count("Starting a new conversation") == 1
    assert len(system.inbox.events.list(limit=100).events) == 50
    assert len(system.approvals.events.list().events) == approvals
    assert len(system.wait_for_notifications(approvals)) == approvals


def test_failing_event_is_quarantined_alone_and_notifies_once(
    system: UnattendedSystem, harness: str
) -> None:
    failing, *others = Push(1, 1), Push(2, 1), Push(3, 1), Push(2, 2)
    system.deliver([failing, *others])
    system.laptop.listen(harness)
    failures = 0
    while failures < 5 or len(system.model.reviews) < len(others):  # Either can finish first.
        if system.model.peek_call().push == failing:
            system.model.reply_next(TOO_LONG)
            failures += 1
        else:
            system.model.review(system.model.take_call())
    assert set(system.model.reviews) == set(others)
    for push in others:
        assert system.wait_for_event(push, "completed").attempts == 1
    assert system.wait_for_event(failing, "quarantined").attempts == 5

    (alert,) = system.wait_for_notifications(1)
    assert alert["title"] == "Restante: 1 new item needs attention"
    assert re.search("(?i)quarantine", str(alert))
    system.phone.page.goto(alert["click"])
    system.phone.page.locator("main a[href*='/quarantine']").first.wait_for()

    # A repeated alert would arrive before the message about this question, or as part of it.
    system.inbox.publish(Publication(recipients=["approvals"], type="ask", payload={"text": "Go?"}))
    _, following = system.wait_for_notifications(2)
    assert following["title"] == "Restante: 1 question is waiting"
