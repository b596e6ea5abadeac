"""Run the guides' agents against a real server while their model provider or service fails."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docs.guide_agent import COMMANDS, FRAMEWORKS, GuideAgent
from tests.docs.pages import blocks
from tests.sdk.python.real_server import SdkServer, start_sdk_server
from tests.support.paths import ROOT
from tests.support.scripted_model import TOO_LONG, Blocks, Model, ProviderError, Reply, serve_model

pytestmark = [
    pytest.mark.version_matrix(reason="repeats an outage for each agent framework"),
    pytest.mark.timeout(400),
]

CLOSED_PORT = "http://127.0.0.1:2"
ADD_SECOND_NODE = """
from examples.langgraph_agent import answer, builder
builder.add_node("review", answer)
builder.add_edge("answer", "review")
"""


def make_error(status: int, code: str = "error") -> ProviderError:
    """Return an error that OpenAI's client does not retry, so that it reaches the handler."""
    return ProviderError(status, code, "Failed.", {"code": code}, {"x-should-retry": "false"})


def reply_in_order(*replies: Reply) -> Model:
    remaining = iter(replies)
    return Model(respond=lambda *_: next(remaining))


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    started = start_sdk_server(tmp_path_factory.mktemp("served"))
    yield started
    started.served.stop()


@pytest.fixture
def agent(server: SdkServer, tmp_path: Path) -> Iterator[GuideAgent]:
    shutil.copytree(ROOT / "examples/forward", tmp_path, dirs_exist_ok=True)
    for block in blocks(ROOT / "docs/how-to/use-langgraph.md"):
        if block.options.get("file") == "resumable_agent.py":
            (tmp_path / "resumable_agent.py").write_text(block.text)
    (tmp_path / "instance").mkdir()
    (tmp_path / "node_modules").mkdir()
    (tmp_path / "node_modules/restante-agent").symlink_to(ROOT / "sdk/js")
    created = GuideAgent(server.agent(), tmp_path)
    yield created
    if hasattr(created, "process"):
        created.process.kill_group()


@pytest.mark.parametrize("name", FRAMEWORKS)
def test_framework_waits_out_provider_errors_but_not_a_400(agent: GuideAgent, name: str) -> None:
    answer: Reply = "Done."
    if name == "pydantic_ai_agent.py":
        answer = ("final_result", {"answer": "Done.", "needs_review": False})
    errors = [make_error(status) for status in (401, 403, 429, 500, 503, 529)]
    errors.append(make_error(429, "insufficient_quota"))
    with serve_model(reply_in_order(*errors, answer, TOO_LONG, make_error(400))) as model:
        agent.start(name, model.url)
        assert agent.expect("completed")["answer"] == "Done."
        agent.expect("quarantined")
        agent.expect("quarantined")


@pytest.mark.parametrize("name", [*FRAMEWORKS, "resumable_agent.py"])
def test_framework_never_returns_part_of_an_answer(agent: GuideAgent, name: str) -> None:
    with serve_model(Model(respond=lambda *_: Blocks(["One"], is_cut=True))) as model:
        agent.start(name, model.url)
        agent.expect("quarantined")
        if name != "pydantic_ai_agent.py":  # Its answer is one tool call.
            model.respond = lambda *_: Blocks(["One. ", "Two."])
            assert agent.expect("completed") == {"answer": "One. Two."}


@pytest.mark.parametrize("name", COMMANDS)
def test_handler_reports_an_outage_for_a_503_but_not_a_400(agent: GuideAgent, name: str) -> None:
    with serve_model(reply_in_order("Done.", TOO_LONG, make_error(503))) as model:
        agent.start(name, model.url)
        agent.expect("completed")
        agent.expect("quarantined")
        agent.expect_outage()
    assert "Cause: The service returned 503." in agent.process.log.read_text()


@pytest.mark.parametrize("name", [*FRAMEWORKS, *COMMANDS])
def test_closed_port_is_an_outage(agent: GuideAgent, name: str) -> None:
    agent.start(name, CLOSED_PORT)
    agent.expect_outage()


def test_checkpointer_repeats_only_the_node_that_met_an_outage(agent: GuideAgent) -> None:
    with serve_model(reply_in_order(make_error(503), "Draft.", make_error(429), "Final.")) as model:
        agent.start("resumable_agent.py", model.url, setup=ADD_SECOND_NODE)
        assert agent.expect("completed") == {"answer": "Final."}
    prompts = [json.dumps(request["input"]) for request in model.requests]
    assert [prompt.count("Hello") for prompt in prompts] == [1, 1, 1, 1]
    assert [prompt.count("Draft.") for prompt in prompts] == [0, 0, 1, 1]
