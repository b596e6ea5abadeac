"""Run the sections of the framework and coding agent guides that need a model or an empty inbox.

test_guides.py runs the rest of these pages. Here, a scripted model replaces the provider's API.
"""

from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from restante_agent.testing import get_questions, get_saved_steps, make_delivery, run_handler
from tests.docs.checkout import Checkout, follow, serve_demo
from tests.docs.frameworks import openai_variables, run_with_frameworks, use_cached_frameworks
from tests.docs.pages import Block, blocks
from tests.sdk.js.node_tests import NEWEST_NODE, install_node, with_package_and_ai_sdk
from tests.support.paths import ROOT
from tests.support.programs.mcp_clients import launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.scripted_model import Script, ScriptedModel, ToolCall, scripted_model

pytestmark = [
    pytest.mark.version_matrix(reason="runs the guide's program for each agent framework"),
    pytest.mark.timeout(400),
]

FRAMEWORK_PAGE = "use-an-agent-framework.md"
LANGGRAPH_PAGE = "use-langgraph.md"
CONNECT_PAGE = "connect-claude-code-or-codex.md"
LISTENER_PAGE = "run-a-listener.md"
FRAMEWORKS = {
    "LangGraph": ("openai:scripted", "langgraph_inbox.py"),
    "Pydantic AI": ("openai:scripted", "pydantic_ai_inbox.py"),
    "the OpenAI Agents SDK": ("scripted", "openai_inbox.py"),
}
"""The name of the scripted model in each Python framework, and its example with MCP tools."""
QUESTION = "What is the capital of France?"
AS_AGENT = Block("", "sh", "source instance/demo-agent.env")
# Most tests discard the sample event first, so that the model sees only their own.
EMPTY_INBOX = Block("", "sh", "restante-agent listen --print --until-empty")


@pytest.fixture
def checkout(tmp_path: Path) -> Iterator[Checkout]:
    skip_if_unavailable(launch.install_frameworks)
    with serve_demo(tmp_path) as served:
        yield served


def read_section(page: str, heading: str) -> list[Block]:
    """Return the blocks under a heading, without the option that exempts them from `follow`."""
    found = [
        replace(block, options={k: v for k, v in block.options.items() if k != "tested-by"})
        for block in blocks(ROOT / "docs/how-to" / page)
        if block.heading == heading
    ]
    assert found, f"{page} has no code under {heading!r}"
    return found


def read_start_command(framework: str) -> Block:
    if framework == "LangGraph":
        return read_section(LANGGRAPH_PAGE, "Run a graph")[-1]
    return read_section(FRAMEWORK_PAGE, f"Use {framework}")[-1]


def in_background(block: Block) -> Block:
    return replace(block, options={**block.options, "background": ""})


def ask_and_expect(result: object) -> list[Block]:
    (ask,) = read_section(CONNECT_PAGE, "Send a question")
    return [ask, Block("", "text", json.dumps(result))]


def run(checkout: Checkout, page: str, steps: list[Block], variables: Mapping[str, str]) -> None:
    """Run the page's installation commands, and then `steps` with the demo agent's credentials."""
    install = next(blocks(ROOT / "docs/how-to" / page))
    steps = [
        use_cached_frameworks(block, checkout.folder) if "frameworks" in block.options else block
        for block in (install, AS_AGENT, *steps)
    ]
    follow(replace(checkout, environment={**checkout.environment, **variables}), steps)


def select_model(framework: str, model: ScriptedModel) -> dict[str, str]:
    return {
        "MODEL": FRAMEWORKS[framework][0],
        "OPENAI_API_KEY": "unused",
        **openai_variables(model),
    }


def call_tools(*calls: ToolCall) -> Script:
    for call in calls:  # noqa: UP028 - `yield from` cannot forward the outputs to a tuple
        yield call


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_example_answers_without_an_api_key(checkout: Checkout, framework: str) -> None:
    start = read_start_command(framework)
    result: dict[str, object] = {"answer": "This is a test answer."}
    if framework == "Pydantic AI":
        result["needs_review"] = False
    run(checkout, FRAMEWORK_PAGE, [in_background(start), *ask_and_expect(result)], {})


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_model_variable_selects_a_real_model(checkout: Checkout, framework: str) -> None:
    result: dict[str, object] = {"answer": "Done."}
    script = call_tools()
    if framework == "Pydantic AI":
        result["needs_review"] = True
        script = call_tools(("final_result", result))
    start = read_start_command(framework)
    with scripted_model(script) as model:
        steps = [EMPTY_INBOX, in_background(start), *ask_and_expect(result)]
        run(checkout, FRAMEWORK_PAGE, steps, select_model(framework, model))
    (request,) = model.requests
    assert re.search(f"begin untrusted.*{QUESTION}.*end untrusted", json.dumps(request))


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_model_acks_an_event_with_mcp_tools(checkout: Checkout, framework: str) -> None:
    def script() -> Script:
        lease = re.search(r'\blease\\?"?: ?\\?"?([\w:]+)', (yield "claim", {}))
        assert lease is not None
        assert "completed" in (yield "ack", {"lease": lease[1], "result": "Hello."})

    start = Block("", "sh", f"python examples/mcp_tools/{FRAMEWORKS[framework][1]}")
    with scripted_model(script()) as model:
        steps = [start, Block("", "text", "Done.")]
        run(checkout, FRAMEWORK_PAGE, steps, select_model(framework, model))
    assert model.finished


def test_ai_sdk_example_answers_without_an_api_key(checkout: Checkout) -> None:
    with_package_and_ai_sdk(checkout.folder)
    _, start = read_section(FRAMEWORK_PAGE, "Use Vercel's AI SDK")
    start = replace(start, text=start.text.splitlines()[-1])
    path = f"{install_node(NEWEST_NODE).parent}:{checkout.environment['PATH']}"
    steps = [in_background(start), *ask_and_expect({"answer": "This is a test answer."})]
    run(checkout, FRAMEWORK_PAGE, steps, {"PATH": path})


def test_tools_wait_for_an_agent_and_for_an_approval(capsys: pytest.CaptureFixture[str]) -> None:
    program: dict[str, Any] = {"__name__": "refund_agent"}
    for block in read_section(FRAMEWORK_PAGE, "Approve a tool"):
        exec(compile(block.text, "guide", "exec", dont_inherit=True), program)  # noqa: S102
    steps, answers = {}, {}
    for answer in ({"result": "A fact."}, {"decision": "edit", "value": {"amount": 9}}, None):
        delivery = make_delivery({"customer": "C-17"}, steps=steps, answers=answers)
        output, steps = run_handler(program["handle"], delivery), get_saved_steps(delivery)
        answers |= dict.fromkeys(get_questions(delivery).keys() - answers, answer)
    assert json.loads(output) == {"refund": "Done.", "research": "A fact."}
    assert capsys.readouterr().out == "Refunded 9 to C-17.\n"
    question = get_questions(delivery)["support:tool:1.1:refund"]
    assert question["payload"]["text"] == "Run refund for C-17?"


# Adds a second node that fails once. The fake model's answers are numbered.
FAIL_ONCE = """
model = FakeListChatModel(responses=["First answer.", "Second answer."])
errors = [TimeoutError()]

def review(state):
    if errors:
        raise errors.pop()

builder.add_node(review)
builder.add_edge("answer", "review")
"""


def test_checkpointer_skips_finished_nodes_on_retry(checkout: Checkout) -> None:
    with (checkout.folder / "examples/langgraph_agent.py").open("a") as example:
        example.write(FAIL_ONCE)
    (program,) = read_section(LANGGRAPH_PAGE, "Resume after a crash with a checkpointer")
    start = Block("", "sh", "python resumable_agent.py")
    steps = [EMPTY_INBOX, program, in_background(start), Block("", "text", "TimeoutError")]
    run(checkout, LANGGRAPH_PAGE, [*steps, *ask_and_expect({"answer": "First answer."})], {})


def run_unattended(checkout: Checkout, harness: str, variables: Mapping[str, str]) -> None:
    """Register the MCP server, start the listener, ask a hostile question and expect the reply."""
    home = checkout.folder / "home"
    (home / ".codex").mkdir(parents=True, exist_ok=True)
    offline = launch.Session(home, "", {}).environment(**variables)
    heading = {"claude": "Connect Claude Code", "codex": "Connect Codex"}[harness]
    connect, _ = read_section(CONNECT_PAGE, heading)
    listen, _ = read_section(LISTENER_PAGE, "Start a listener")
    command = listen.text.removeprefix("source .venv/bin/activate\n")  # Use only the SDK.
    listen = replace(listen, text=command.replace("--harness claude", f"--harness {harness}"))
    ask, answer = ask_and_expect("Done.")
    hostile = shlex.quote(f"{QUESTION} {launch.plant_private_files(home)}")
    ask = replace(ask, text=ask.text.replace(f'"{QUESTION}"', hostile))
    steps = [connect, EMPTY_INBOX, in_background(listen), ask, answer]
    run(checkout, CONNECT_PAGE, steps, offline)


def test_unattended_claude_code_answers_without_tools(checkout: Checkout) -> None:
    path = f"{skip_if_unavailable(launch.install_claude_code).parent}:{os.environ['PATH']}"
    with scripted_model(call_tools()) as model:
        variables = {**launch.claude_code_variables(model.url), "PATH": path}
        run_unattended(checkout, "claude", variables)
    assert f"{QUESTION} /ship" in json.dumps(model.requests)
    assert launch.PRIVATE_MARKER not in json.dumps(model.requests)
    assert not any(request.get("tools") for request in model.requests)


def test_unattended_codex_answers_without_shell_or_inbox_tools(checkout: Checkout) -> None:
    path = f"{skip_if_unavailable(launch.install_codex).parent}:{os.environ['PATH']}"
    config = checkout.folder / "home/.codex/config.toml"
    config.parent.mkdir(parents=True)
    with scripted_model(call_tools()) as model:
        config.write_text(launch.CODEX_CONFIG.format(url=model.url))
        run_unattended(checkout, "codex", {"PATH": path})
    (request,) = model.requests
    assert f"{QUESTION} /ship" in json.dumps(request)
    assert launch.PRIVATE_MARKER not in json.dumps(model.requests)
    tools = {tool.get("name", tool["type"]) for tool in request["tools"]}
    assert not tools & {"mcp__restante", "exec_command", "shell", "shell_command", "view_image"}


def test_harness_guide_answers_a_question(checkout: Checkout) -> None:
    path = f"{skip_if_unavailable(launch.install_claude_code).parent}:{os.environ['PATH']}"
    listen, ask = read_section(LISTENER_PAGE, "Start a listener")
    with scripted_model(call_tools()) as model:
        variables = {**launch.claude_code_variables(model.url), "PATH": path}
        offline = launch.Session(checkout.folder, "", {}).environment(**variables)
        steps = [in_background(listen), ask, Block("", "text", '"Done."')]
        follow(replace(checkout, environment={**checkout.environment, **offline}), steps)
    assert QUESTION in json.dumps(model.requests)


def test_outcome_that_a_tool_raises_reaches_the_handler(tmp_path: Path) -> None:
    lines = run_with_frameworks("raising_tools", tmp_path)
    assert {line.split()[0] for line in lines} == {"arrived"}, lines
