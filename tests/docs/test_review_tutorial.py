"""Follow the tutorial's part without GitHub, with the real Claude Code and a browser."""

from __future__ import annotations

import json
import os
import re
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from uuid import uuid4

import pytest

from tests.docs.checkout import Checkout, serve_demo
from tests.docs.pages import blocks
from tests.docs.transcripts import SERVED_AT, pattern
from tests.support.github import FINDING, REVIEW, review
from tests.support.paths import ROOT
from tests.support.phone import Phone, open_phone
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs.mcp_clients import launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.scripted_model import Model, serve_model
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents")

PAGE = ROOT / "docs/get-started/review-pull-requests.md"


def prepare_home(checkout: Checkout, home: Path, model_url: str) -> Checkout:
    """Return the checkout as seen from a terminal with both harnesses and an activated `.venv`."""
    for name, text in {
        ".claude/settings.json": json.dumps({"env": launch.claude_code_variables(model_url)}),
        ".codex/config.toml": launch.CODEX_CONFIG.format(url=model_url),
    }.items():
        (home / name).parent.mkdir(parents=True)
        (home / name).write_text(text)
    path = [
        checkout.folder / ".venv/bin",
        skip_if_unavailable(launch.install_claude_code).parent,
        skip_if_unavailable(launch.install_codex).parent,
        os.environ["PATH"],
    ]
    own = {k: v for k, v in checkout.environment.items() if k.startswith("RESTANTE_")}
    variables = launch.Session(home, "", {}).environment(**own, PATH=":".join(map(str, path)))
    return replace(checkout, environment=variables)


def start(stack: ExitStack, checkout: Checkout, script: str) -> Process:
    command = ["bash", "-ec", script.replace(SERVED_AT, checkout.url)]
    log = checkout.folder / f"{uuid4()}.log"
    process = Process(command, log=log, env=checkout.environment, cwd=checkout.folder)
    stack.callback(lambda: print(process.tail()))  # noqa: T201 - shown if the test fails
    stack.callback(process.kill_group)
    return process


def sign_in(stack: ExitStack, checkout: Checkout) -> Phone:
    log = (checkout.folder / "serve.log").read_text()
    return stack.enter_context(open_phone(re.findall(r"http://\S+/sign-in/[\w-]+", log)[-1]))


def wait_for_log(process: Process, text: str, count: int = 1) -> None:
    def is_logged() -> bool:
        assert process.is_running()
        return len(re.findall(pattern(text), process.tail(200))) >= count

    wait_until(is_logged, text, timeout_seconds=90)


@pytest.mark.timeout(400)
def test_demo_posts_one_review_of_the_newest_trusted_push(tmp_path: Path) -> None:
    port = str(free_port())
    log_in, send, listen, posted = (b.text.replace("8001", port) for b in list(blocks(PAGE))[3:])
    with ExitStack() as stack:
        model = stack.enter_context(serve_model(Model(respond=review)))
        demo = stack.enter_context(serve_demo(tmp_path))
        checkout = prepare_home(demo, tmp_path / "home", model.url)
        phone = sign_in(stack, checkout)
        phone.approve_login(start(stack, checkout, log_in))
        github = start(stack, checkout, send)
        wait_for_log(github, "Waiting for comments")

        listener = start(stack, checkout, listen)
        wait_for_log(listener, "Waiting for confirmation")
        assert "stranger is not trusted" in listener.tail()
        assert "New comment" not in github.tail()
        phone.accept("/questions", "Post this review?", FINDING)
        wait_for_log(github, posted)
        wait_for_log(listener, "outcome=acked", 3)
        assert (github.tail().count(REVIEW), len(model.requests)) == (1, 3)
