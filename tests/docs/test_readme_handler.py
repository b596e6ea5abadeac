"""Follow the README's steps after the listener: a whole job and a connected model."""

from __future__ import annotations

import json
import os
import re
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tests.docs.checkout import Checkout, serve_demo
from tests.docs.pages import blocks
from tests.docs.review_tutorial import sign_in, start_script, wait_for_log
from tests.end_to_end.browser.live_demo import reload_until_visible
from tests.sdk.python.mcp.mcp_client import read_field
from tests.support.paths import ROOT
from tests.support.programs.mcp_clients import launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.scripted_model import Script, scripted_model

QUESTION, REPLY = "Send this reply?", "Hello to you too."
README = ROOT / "README.md"
BLOCKS = list(blocks(README))
(PROGRAM,) = (block for block in BLOCKS if block.language == "python")
(RUN,) = re.findall(r"`(\(.* agent\.py\))`", README.read_text())
(CONNECT,) = (
    block.text
    for block in BLOCKS
    if block.options.get("tested-by") == "tests/docs/test_readme_handler.py"
)


def run_as_producer(stack: ExitStack, checkout: Checkout, words: str) -> Any:
    script = f". instance/demo-producer.env; .venv/bin/restante-agent {words} --json"
    command = start_script(stack, checkout, script)
    assert command.popen.wait(60) == 0
    return json.loads(command.log.read_text())


def test_readme_has_at_most_150_lines() -> None:
    assert len(README.read_text().splitlines()) <= 150


@pytest.mark.timeout(400)
def test_killed_job_sends_the_accepted_reply_without_writing_it_again(tmp_path: Path) -> None:
    (tmp_path / PROGRAM.options["file"]).write_text(PROGRAM.text)
    with serve_demo(tmp_path) as checkout, ExitStack() as stack:
        phone = sign_in(stack, checkout)
        with ExitStack() as first_run:
            wait_for_log(start_script(first_run, checkout, RUN), "Writing a reply.")
            phone.page.goto("/questions")
            reload_until_visible(phone.page.get_by_role("link", name=QUESTION))
        phone.accept("/questions", QUESTION, REPLY)

        second_run = start_script(stack, checkout, RUN)
        wait_for_log(second_run, f"Sent: {REPLY}")
        assert "Writing" not in second_run.log.read_text()


@pytest.mark.timeout(400)
@pytest.mark.long_simulation(reason="starts a demo, a browser and Claude Code")
def test_connected_claude_code_completes_the_waiting_event(tmp_path: Path) -> None:
    claude = skip_if_unavailable(launch.install_claude_code)
    home = tmp_path / "home"
    home.mkdir()
    event_ids = []

    def script() -> Script:
        claimed = yield "claim", {}
        event_ids.append(read_field(claimed, "lease").partition(":")[0])
        yield "ack", {"lease": read_field(claimed, "lease"), "result": REPLY}

    with serve_demo(tmp_path) as checkout, ExitStack() as stack, scripted_model(script()) as model:
        variables = launch.Session(home, model.url, {}).environment(
            **launch.claude_code_variables(model.url),
            PATH=os.pathsep.join([str(claude.parent), os.environ["PATH"]]),
        )
        reader = replace(checkout, environment=variables)
        log_in, connect_and_prompt = CONNECT.split("\n", 1)
        sign_in(stack, checkout).approve_login(start_script(stack, reader, log_in))
        assert start_script(stack, reader, connect_and_prompt).popen.wait(120) == 0
        assert model.finished
        receipt = run_as_producer(stack, checkout, f"receipt {event_ids[0]}")
    assert (receipt["status"], receipt["result"]) == ("completed", REPLY)
