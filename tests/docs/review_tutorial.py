"""The steps of the tutorial that reviews pull requests."""

from __future__ import annotations

import json
import os
import re
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from uuid import uuid4

from tests.docs.checkout import Checkout
from tests.docs.transcripts import SERVED_AT, pattern
from tests.support.paths import ROOT
from tests.support.phone import Phone, open_phone
from tests.support.processes import Process
from tests.support.programs.mcp_clients import launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.scripted_model import Json
from tests.support.waiting import wait_until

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


def start_script(stack: ExitStack, checkout: Checkout, script: str) -> Process:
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


def add_webhook(phone: Phone, scheme: str = "github") -> Json:
    page = phone.page
    page.goto("/sources")
    page.get_by_role("link", name="New source").first.click()
    page.get_by_label("Name", exact=True).fill(scheme)
    page.locator("select[name=scheme]").select_option(scheme)
    page.get_by_label("Recipients").fill("pr-reviewer")
    page.get_by_label("Keep only the newest push to each pull request").check()
    phone.submit("Create source")
    return {"url": page.inner_text("#url"), "secret": page.inner_text("#generated-secret")}
