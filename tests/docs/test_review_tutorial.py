"""Follow the pull request tutorial with the real Claude Code, a scripted model and a browser."""

from __future__ import annotations

import json
import os
import re
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from testkit.processes import Process
from testkit.unavailable import skip_if_unavailable
from testkit.waiting import wait_until
from tests.docs.checkout import Checkout, follow, serve_demo
from tests.docs.pages import ROOT, Block, blocks
from tests.docs.transcripts import SERVED_AT, pattern
from tests.support.mcp_clients import launch
from tests.support.phone import open_phone
from tests.support.scripted_model import Json, Model, Reply, serve_model

PAGE = ROOT / "docs/get-started/review-pull-requests.md"
BUG, FIX = "(len(prices) - 1)", "len(prices)"
FINDING = "prices.py, line 2: The divisor is too small by one."
FOLLOW_UP = "The divisor is fixed.\n\nThere are no new problems."


def review(work: Path, request: Json, outputs: list[str]) -> Reply:
    """Do what prompt.md says, with only the information that Claude Code has sent."""
    text = json.dumps(request).replace("\\", "")
    number, commit = re.findall(r'"number":(\d+).*?"head":{"sha":"(\w{7})', text)[-1]
    (layout,) = set(re.findall(r"Its files are in the folder (\S+),", text))
    files = work / layout.replace("NUMBER", number).replace("COMMIT", commit)
    steps: list[Reply] = [
        ("Read", {"file_path": f"{files}.diff"}),
        ("Read", {"file_path": f"{files}/prices.py"}),
        ("Write", {"file_path": f"{files}.md", "content": f"Add the average price\n\n{FINDING}\n"}),
        ("Edit", {"file_path": f"{files}/prices.py", "old_string": BUG, "new_string": FIX}),
        ("Read", {"file_path": f"{files}.diff"}) if '"synchronize"' in text else FINDING,
        FOLLOW_UP,
    ]
    return steps[len(outputs)]


def prepare_home(checkout: Checkout, home: Path, model_url: str) -> Checkout:
    """Return the checkout as seen from a terminal with Claude Code and an activated `.venv`."""
    (home / ".claude").mkdir(parents=True)
    settings = {"env": launch.claude_code_variables(model_url)}
    (home / ".claude/settings.json").write_text(json.dumps(settings))
    path = [
        checkout.folder / ".venv/bin",
        skip_if_unavailable(launch.install_claude_code).parent,
        os.environ["PATH"],
    ]
    own = {k: v for k, v in checkout.environment.items() if k.startswith("RESTANTE_")}
    variables = launch.Session(home, "", {}).environment(**own, PATH=":".join(map(str, path)))
    return replace(checkout, environment=variables)


def start(stack: ExitStack, checkout: Checkout, block: Block) -> Process:
    command = ["bash", "-c", f"exec {block.text.replace(SERVED_AT, checkout.url)}"]
    log = checkout.folder / f"{block.heading}.log"
    process = Process(command, log=log, env=checkout.environment, cwd=checkout.folder)
    stack.callback(lambda: print(process.tail()))  # noqa: T201 - shown if the test fails
    stack.callback(process.kill_group)
    return process


def wait_for_log(process: Process, text: str, count: int = 1) -> None:
    wait_until(
        lambda: len(re.findall(pattern(text), process.tail(200))) >= count, text, timeout_seconds=90
    )


@pytest.mark.timeout(400)
def test_tutorial_reviews_a_trusted_pull_request_and_edits_after_approval(tmp_path: Path) -> None:
    create, log_in, send, sent, listen, skipped, show, shown, push, install = (
        replace(block, options={}) for block in blocks(PAGE) if "untested" not in block.options
    )
    work = tmp_path / "home/review-demo/work"
    with ExitStack() as stack:
        model = stack.enter_context(serve_model(Model(respond=partial(review, work))))
        demo = stack.enter_context(serve_demo(tmp_path))
        checkout = prepare_home(demo, tmp_path / "home", model.url)
        follow(checkout, [create])
        login = start(stack, checkout, log_in)
        link = re.findall(r"http://\S+/sign-in/[\w-]+", (tmp_path / "serve.log").read_text())[-1]
        phone = stack.enter_context(open_phone(link))
        phone.approve_login(login)
        follow(checkout, [send, sent])

        listener = start(stack, checkout, listen)
        wait_for_log(listener, skipped.text)
        wait_for_log(listener, "Waiting for approval of Write")
        assert f"+    return sum(prices) / {BUG}" in str(model.requests[-1])
        assert not list(work.glob("*/*.md"))
        phone.accept_call("/questions", "Write", FINDING)
        wait_for_log(listener, "Waiting for approval of Edit")
        (code,) = work.glob("*/*/prices.py")
        assert BUG in code.read_text()
        phone.accept_call("/questions", "Edit", BUG)
        wait_for_log(listener, "outcome=acked", 2)

        follow(checkout, [show, shown, push])
        wait_for_log(listener, "outcome=acked", 3)
        follow(checkout, [show, shown])  # There are now two checkouts.
        assert FINDING in str(model.requests[-1])
        assert "if prices else None" in str(model.requests[-1])
        assert "shop/pull/1" not in str(model.requests)
        phone.page.goto("/events?inbox=pr-reviewer")
        phone.page.locator("main a[href*='/evt_']:visible").first.click()
        phone.page.get_by_role("button", name="Show result").click()
        assert FOLLOW_UP in phone.page.locator("#result .json-tree").inner_text()
        assert listener.stop() == 0

        # There is no service manager here. tests/sdk/service runs the file that this prints.
        assert listen.text.removeprefix("restante-agent").rstrip() in install.text
        printing = replace(install, text=install.text.replace(" -- ", " --print -- "))
        follow(checkout, [printing, Block("", "text", "prepare.py ~/review-demo --trust teammate")])
