"""Run examples/review with the real Claude Code and Codex. Pass `-s` to see each step.

The scripted models know only what their harness sends them. The test types no message.
"""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Generator
from contextlib import ExitStack
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from restante_agent import Publication
from restante_agent.runner.interactive.wake import describe_events
from tests.docs.pages import blocks
from tests.sdk.python.logins import get_state_dir, log_in_home
from tests.sdk.python.mcp.mcp_client import read_content, read_field
from tests.sdk.python.real_server import PROJECT, Account, SdkServer
from tests.support.paths import ROOT
from tests.support.programs.mcp_clients import interactive, launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.scripted_model import END_TURN, Script, ScriptedModel, ToolCall, scripted_model
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents"),
    pytest.mark.timeout(300, func_only=True),
]

EXAMPLE = ROOT / "examples/review"
PULL_REQUEST = json.loads((EXAMPLE / "pull_request.json").read_text())
REVIEW = "An empty list causes a division by zero."


@pytest.fixture
def home(tmp_path: Path) -> Path:
    skip_if_unavailable(launch.install_coding_agents)
    shutil.copytree(EXAMPLE, tmp_path, dirs_exist_ok=True)
    interactive.prepare_home(tmp_path, tmp_path / "author", tmp_path / "reviewer")
    return tmp_path


def tell(step: str) -> None:
    print(step, flush=True)  # noqa: T201 - the README runs this test as a demonstration


def create_agent(server: SdkServer, home: Path, name: str, *options: str) -> Account:
    grants = [f"--grant=agent:{PROJECT}:{action}" for action in ("read", "claim", "publish")]
    created = server.command.json(
        "agent", "create", "--tenant", server.tenant, "--name", name, *grants, *options
    )
    log_in_home(server, home, created["client_id"])
    return Account(server.served.url, created["client_id"], created["client_secret"])


def claim() -> Generator[ToolCall, str, tuple[str, Any]]:
    """Claim one event, and return its lease and its content."""
    output = yield "claim", {}
    return read_field(output, "lease"), (yield from read_content(output))


def author_script(may_ask: Event) -> Script:
    lease, event = yield from claim()
    tell("Claude Code is woken and claims the pull request.")
    (reviewer,) = yield from read_content((yield "agents", {"capability": "review"}))
    tell(f"Claude Code finds {reviewer['name']} in the directory.")
    may_ask.wait()
    request = {"to": reviewer["name"], "payload": {"diff": event["payload"]["diff"]}}
    assert "with its answer" in (yield "ask", {**request, "lease": lease, "seconds": 1})
    tell("Claude Code has asked for a review, and ends its turn without an answer.")
    yield END_TURN
    lease, event = yield from claim()
    review = event["answer"]["result"]
    tell(f"Claude Code is woken and gets the pull request back with the review: {review}")
    yield "ack", {"lease": lease, "result": review}


def unlucky_reviewer_script(has_claimed: Event, is_killed: Event) -> Script:
    yield END_TURN  # Its first prompt finds an empty inbox.
    yield from claim()
    tell("Codex is woken and claims the request.")
    has_claimed.set()
    is_killed.wait()


def reviewer_script() -> Script:
    lease, event = yield from claim()
    assert event["payload"]["diff"] == PULL_REQUEST["diff"]
    tell("Codex is restarted, claims the request again and answers it.")
    yield "ack", {"lease": lease, "result": REVIEW}


def wait_for_turns(model: ScriptedModel, count: int) -> None:
    wait_until(
        lambda: model.failure or model.turns_ended >= count, f"turn {count}", timeout_seconds=90
    )
    assert model.failure is None


def test_review_reaches_claude_code_once_although_codex_is_killed(
    real_server: SdkServer, home: Path
) -> None:
    author = create_agent(real_server, home, "claude-author")
    reviewer = create_agent(real_server, home, "codex-reviewer", "--capability=review")
    (connect,) = (block for block in blocks(EXAMPLE / "README.md") if " connect " in block.text)
    subprocess.run(["sh", "-ec", connect.text], env=interactive.build_environment(home), check=True)
    may_ask, has_claimed, is_killed = Event(), Event(), Event()

    with ExitStack() as stack:
        sender = stack.enter_context(real_server.agent().client())
        author_inbox = stack.enter_context(author.client())
        reviewer_inbox = stack.enter_context(reviewer.client())
        event = Publication(recipients=["claude-author"], project=PROJECT, payload=PULL_REQUEST)
        event_id = sender.publish(event).events[0].event_id
        tell("A pull request arrives while Claude Code and Codex are off.")

        claude = stack.enter_context(scripted_model(author_script(may_ask)))
        stack.enter_context(interactive.claude_code(home, home / "author", claude.url))
        stack.callback(is_killed.set)
        stack.callback(may_ask.set)
        with (
            scripted_model(unlucky_reviewer_script(has_claimed, is_killed)) as first_codex,
            interactive.codex(home, home / "reviewer", first_codex.url),
        ):
            # Let Codex become idle, so that only a wake can tell it about the request.
            hook = f"{reviewer.client_id}-*/wake.owner"
            wait_until(lambda: any(get_state_dir(home).glob(hook)), "the hook", timeout_seconds=90)
            may_ask.set()
            wait_for_turns(claude, 1)
            wait_until(lambda: has_claimed.is_set() or first_codex.failure, "the claim of Codex")
        is_killed.set()
        wait_until(lambda: reviewer_inbox.inbox.stats().claimable, "the request to return")
        tell("Codex is killed. The request returns to its inbox.")

        codex = stack.enter_context(scripted_model(reviewer_script()))
        stack.enter_context(interactive.codex(home, home / "reviewer", codex.url))
        wait_for_turns(codex, 1)
        wait_for_turns(claude, 2)

        assert sender.receipts.get(event_id).result == REVIEW
        (request,) = reviewer_inbox.events.list().events
        assert (request.status, request.attempts) == ("completed", 1)
        events = [(event.type, event.status) for event in author_inbox.events.list().events]
        assert events == [("pull_request", "completed")]
        tell("The pull request is completed. Claude Code got the review exactly once.")

    conversation = interactive.read_conversation(claude)
    assert (claude.turns_ended, conversation.count(describe_events(1))) == (2, 2)
    assert "You get pull requests reviewed." in conversation
    assert describe_events(1) in interactive.read_conversation(first_codex)
    assert "You review code." in interactive.read_conversation(codex)
