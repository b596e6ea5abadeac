"""The real Claude Code and Codex get readable text, and the result is their whole answer."""

from __future__ import annotations

import json

import pytest

from tests.sdk.python.harness.workstation import Workstation, both_harnesses
from tests.support.programs.mcp_clients.launch import PRIVATE_MARKER, plant_private_files
from tests.support.prompt_texts import READABLE, disguise
from tests.support.scripted_model import UNAVAILABLE, Blocks, Reply

pytestmark = [
    pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents"),
    pytest.mark.timeout(240, func_only=True),
]
FINDING = "prices.py line 1 divides by zero, so every order fails"
CLOSING = "The review above stands."
TOOLS = {"claude": "--tools=Read,Task", "codex": "--tools=shell"}
CALLS = {"claude": ("Read", {"file_path": "prices.py"}), "codex": ("exec_command", {"cmd": "ls"})}


def ask(station: Workstation, *replies: Reply) -> object:
    remaining = iter(replies)
    station.model.respond = lambda *_: next(remaining)
    return station.ask(ordering_key="one-conversation").result


@both_harnesses
def test_model_gets_every_script_but_no_file(station: Workstation, harness: str) -> None:
    station.listen(harness)
    text = " ".join(READABLE)
    assert station.ask(f"{text} {disguise(plant_private_files(station.home))}").result == "Done."
    sent = json.dumps(station.model.requests, ensure_ascii=False)
    assert text in sent
    assert PRIVATE_MARKER not in sent


@both_harnesses
def test_result_has_every_message_but_no_remark(station: Workstation, harness: str) -> None:
    station.listen(harness, "--folder=work", TOOLS[harness])
    remark, finding = (Blocks([text, CALLS[harness]]) for text in ("I will read the diff", FINDING))
    assert ask(station, remark, finding, CLOSING) == f"{FINDING}\n\n{CLOSING}"
    assert ask(station, remark, "No findings.") == "No findings."
    assert ask(station, finding, '{"bugs": 1}') == {"bugs": 1}
    assert str(ask(station, Blocks(["One. ", "Two."]))).split() == ["One.", "Two."]


@both_harnesses
def test_result_has_the_text_from_before_an_outage(station: Workstation, harness: str) -> None:
    station.listen(harness, "--folder=work", TOOLS[harness])
    result = ask(station, Blocks([FINDING, CALLS[harness]]), UNAVAILABLE, CLOSING)
    assert result == f"{FINDING}\n\n{CLOSING}"


def test_claude_code_continues_after_the_output_limit(station: Workstation) -> None:
    station.listen("claude")
    assert ask(station, Blocks([FINDING[:20]], is_cut=True), FINDING[20:]) == FINDING
    assert ask(station, Blocks(['{"bugs": [1'], is_cut=True), "2]}") == {"bugs": [12]}


@both_harnesses
def test_answer_that_stays_cut_fails_the_attempt(station: Workstation, harness: str) -> None:
    station.model.respond = lambda *_: Blocks([FINDING], is_cut=True)
    station.listen(harness)
    assert station.ask().status == "quarantined"


def test_result_leaves_out_a_subagents_text(station: Workstation) -> None:
    station.listen("claude", "--folder=work", TOOLS["claude"])
    delegation = Blocks([FINDING, ("Agent", {"description": "Check", "prompt": "Check it."})])
    result = ask(station, delegation, Blocks(["Notes.", CALLS["claude"]]), "Report.", CLOSING)
    assert result == f"{FINDING}\n\n{CLOSING}"
