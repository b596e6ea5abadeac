"""Follow docs/how-to/deliver-events-to-a-webhook.md, which has a step in the console."""

from __future__ import annotations

import html
import re
import runpy
import subprocess
from html import unescape
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest

from restante.callbacks.secrets import compute_challenge_response
from tests.blueprints.support.callbacks import SECRET
from tests.docs.checkout import Checkout, serve_demo
from tests.docs.pages import blocks
from tests.docs.transcripts import pattern
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.waiting import wait_until

START, REGISTER, PUBLISH, RECEIVED, RECEIVER = (
    block.text
    for block in blocks(ROOT / "docs/how-to/deliver-events-to-a-webhook.md")
    if block.options.get("tested-by") == "tests/docs/test_webhooks_page.py"
)


def run(checkout: Checkout, command: str) -> str:
    return subprocess.check_output(
        ["bash", "-c", command],
        cwd=checkout.folder,
        env=checkout.environment,
        text=True,
        timeout=60,
    )


def submit(browser: httpx.Client, page_url: str, action: str = "") -> None:
    """Open a page, and post its form without filling in any field."""
    hidden = re.findall(r'name="(csrf|shown_values)" value="(.*?)"', browser.get(page_url).text)
    browser.post(
        page_url + action, data={name: unescape(text) for name, text in hidden}
    ).raise_for_status()


def remove_folders(command: str) -> str:
    return re.sub(r"(?<= )[^ :]*/", "", command).replace(".py ", " ")


def test_first_callback_takes_three_commands_and_one_click(tmp_path: Path) -> None:
    with (
        serve_demo(tmp_path) as checkout,
        httpx.Client(
            headers={"Origin": checkout.url}, follow_redirects=True, timeout=60
        ) as browser,
    ):
        port = (urlsplit(checkout.url).port or 0) + 1
        start, register = (command.replace("8001", str(port)) for command in (START, REGISTER))
        submit(browser, re.findall(r"http\S+/sign-in/\S+", (tmp_path / "serve.log").read_text())[0])
        shown = re.findall(
            r"data-copy-text>(.*?)</pre>", browser.get(f"{checkout.url}/callbacks").text
        )
        assert [remove_folders(html.unescape(command)) for command in shown] == [
            remove_folders(command) for command in (start, register, PUBLISH)
        ]
        receiver = Process(
            ["bash", "-c", start],
            log=tmp_path / "receiver.log",
            env=checkout.environment,
            cwd=tmp_path,
        )
        try:
            wait_until(lambda: "Running on" in receiver.tail(), "the receiver to start")
            submit(browser, run(checkout, register).split()[-1], "/approve")
            assert "Publish an event" in browser.get(f"{checkout.url}/callbacks").text
            run(checkout, PUBLISH)
            wait_until(lambda: re.search(pattern(RECEIVED), receiver.tail()), "the event")
            assert "Its status is active." in run(checkout, register)
        finally:
            receiver.kill_group()


def test_documented_receiver_answers_a_challenge(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RESTANTE_CALLBACK_SECRET", SECRET)
    (file := tmp_path / "receiver.py").write_text(RECEIVER)
    client = runpy.run_path(str(file))["app"].test_client()
    response = client.post("/hook", json={"type": "callback_challenge", "challenge": "abc"})
    assert response.json == {"challenge_response": compute_challenge_response(SECRET, "abc")}
