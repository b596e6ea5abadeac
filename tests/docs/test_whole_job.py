"""Follow the guide's whole job on the demo server, from the webhook to its result."""

from __future__ import annotations

import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docs.checkout import serve_demo
from tests.docs.pages import blocks
from tests.docs.review_tutorial import sign_in, start_script, wait_for_log
from tests.end_to_end.browser.live_demo import reload_until_visible
from tests.sdk.js.node_tests import with_package
from tests.support.paths import ROOT
from tests.support.phone import Phone
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable

PYTHON_HANDLER, START_JOB, START_RESEARCHER = (
    block.text
    for block in blocks(ROOT / "docs/how-to/run-long-tasks.md")
    if block.options.get("tested-by") == "tests/docs/test_whole_job.py"
)
(JAVASCRIPT_HANDLER,) = re.findall(
    r"(?ms)^async function handle\(.*?^}", (ROOT / "examples/support_job.mjs").read_text()
)
DRAFT = "Dear customer, your order ships on Friday."


def open_review(phone: Phone, draft: str, action: str) -> None:
    phone.page.goto("/questions")
    link = phone.page.get_by_role("link", name="Send this reply?")
    reload_until_visible(link)
    link.click()
    phone.page.locator(".question").get_by_text(draft, exact=True).first.wait_for()
    phone.page.get_by_text(action, exact=True).click()


@pytest.mark.parametrize("handler", [PYTHON_HANDLER, JAVASCRIPT_HANDLER], ids=["python", "js"])
def test_handler_has_at_most_25_lines(handler: str) -> None:
    assert len(handler.splitlines()) <= 25


@pytest.mark.long_simulation(reason="starts a demo and a browser")
@pytest.mark.parametrize("language", ["python", "js"])
def test_job_sends_the_edited_reply_once(language: str, tmp_path: Path) -> None:
    script = f"source .venv/bin/activate\n{START_JOB}"
    if language == "js":
        with_package(tmp_path)
        program = f"{skip_if_unavailable(node)} examples/support_job.mjs"
        script = script.replace("python examples/support_job.py", program)
    with serve_demo(tmp_path) as checkout, ExitStack() as stack:
        worker = start_script(stack, checkout, script)
        wait_for_log(worker, "accepted")
        start_script(stack, checkout, START_RESEARCHER)
        phone = sign_in(stack, checkout)

        open_review(phone, DRAFT, "Respond with text")
        phone.page.get_by_label("Your response").fill("Sorry for the delay.")
        phone.submit("Send response")
        open_review(phone, f"{DRAFT} Sorry for the delay.", "Edit proposal")
        phone.page.locator("textarea[name=proposal]").fill("It ships on Friday.")
        phone.submit("Send edited proposal")

        wait_for_log(worker, "Sent evt_…: It ships on Friday.")
        (event_id,) = re.findall(r"Sent (evt_\w+)", worker.tail(200))
        phone.page.goto(f"/events/{event_id}")
        reload_until_visible(phone.page.locator(".state.completed").first)
        assert worker.tail(200).count("Writing a draft.") == 2
