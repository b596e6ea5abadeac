"""Claude refuses thinking after any change to the conversation, so a replay must not cause one."""

from __future__ import annotations

import json
from copy import deepcopy

import pytest

from tests.sdk.agents.comparison import start_comparison
from tests.sdk.agents.provider import Model

pytestmark = pytest.mark.slow


def build_tool(name, approval):
    fields = {"result": "data", "effect": None, "is_blocking": False, "ticks": 0}
    return {"name": name, "approval": approval} | fields


def build_turn(tool, key):
    return {"calls": [{"tool": tool, "arguments": {"key": key, "amount": 900}}]}


def build_program():
    """Return a job that looks up an order, asks for two refunds, and crashes after the first."""
    tools = [build_tool("look_up", None), build_tool("refund", "always")]
    turns = [
        build_turn("look_up", "order"),
        build_turn("refund", "one"),
        build_turn("refund", "two"),
        {},
    ]
    run = {"agent": "support", "script": 0, "is_untrusted": True, "names_customer": True}
    run |= {"in_step": False, "has_file": False}
    return {
        "provider": "anthropic",
        "is_blocking": False,
        "describes_approvals": False,
        "agents": {
            "support": {"tools": tools, "is_typed": False, "retries": 1, "is_function": False}
        },
        "scripts": [{"agent": "support", "turns": turns}],
        "decisions": {"one": "edit", "two": "accept"},
        "handler": [{"kind": "run", "then": None, "runs": [run]}],
        "faults": {"1": ["crash", 3]},  # The refund is saved, and the model is being called.
    }


@pytest.mark.parametrize("adapter", ["pydantic_ai", "ai_sdk"])
def test_job_keeps_its_reasoning_after_two_approvals_and_a_crash(adapter):
    with start_comparison(adapter) as compare:
        verdict, history = compare(build_program())
    assert verdict.faults == {}
    assert [run["outcome"] for run in history.runs] == ["ask", "crash", "ask", "ack"]
    assert [key for _, key, _ in history.list_entries("tool")] == ["order", "one", "two"]
    assert not any(exchange.has_stale_thinking for exchange in history.exchanges)
    assert json.dumps(history.exchanges[-1].request).count('"signature"') == 3


@pytest.mark.parametrize("part", ["system", "tools", "prompt"])
def test_stand_in_refuses_thinking_after_a_change(part):
    model, prompt = (
        Model(build_program(), is_plain=False),
        {"role": "user", "content": "[script 0]"},
    )
    request = {"model": "claude", "system": "Help.", "tools": [], "messages": [prompt]}
    content = model.respond(deepcopy(request))[1]["content"]
    request["messages"].append({"role": "assistant", "content": content})
    assert model.respond(deepcopy(request))[0] == 200

    if part == "prompt":
        prompt["content"] += " Today is Monday."
    else:
        request[part] = {"system": "Help politely.", "tools": [{"name": "new"}]}[part]
    status, body = model.respond(request)
    assert status == 400
    assert "Invalid `signature` in `thinking` block" in body["error"]["message"]
