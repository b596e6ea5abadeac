"""Capture the README's pictures from a demo server, with Claude Code and a scripted model."""

from __future__ import annotations

import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.docs.checkout import serve_demo
from tests.docs.review_tutorial import prepare_home, sign_in, start_script, wait_for_log
from tests.support.paths import ROOT
from tests.support.scripted_model import Model, serve_model

FOLDER = ROOT / "docs/images"
QUESTION = "Post this review?"
TITLES = (
    "#38 Validate postal codes",
    "#39 Send receipts by email",
    "#40 Fix the rounding of taxes",
    "#41 Retry failed payments",
    "#42 Cache the product list",
    "#43 Export orders as CSV",
    "#44 Upgrade Flask",
    "#45 Add the average price",
)
REVIEW = """I found two problems in prices.py.

1. The divisor on line 2 is too small by one, so the average is too high.

2. A list with only one price raises ZeroDivisionError.

Using statistics.mean fixes both."""
PUBLISH = (
    ". instance/demo-producer.env; restante-agent publish --to pr-reviewer "
    """--type github.pull_request --title '{title}' '{{"text": "{title}"}}'"""
)
LISTEN = (
    "restante-agent listen --agent pr-reviewer --harness claude --prompt Review --folder examples"
)


def main() -> None:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="restante-")))
        model = stack.enter_context(serve_model(Model(respond=lambda *_: REVIEW)))
        checkout = prepare_home(stack.enter_context(serve_demo(folder)), folder / "home", model.url)
        phone = sign_in(stack, checkout)
        login = f"restante-agent login --url {checkout.url} --agent pr-reviewer"
        phone.approve_login(start_script(stack, checkout, login))
        *earlier, latest = (PUBLISH.format(title=title) for title in TITLES)
        for command in (*earlier, f"{LISTEN} --until-empty", latest):
            assert start_script(stack, checkout, command).popen.wait(180) == 0
        listener = start_script(stack, checkout, f"{LISTEN} --confirm '{QUESTION}' --on-result cat")
        wait_for_log(listener, "Waiting for confirmation")

        browser, signed_in = phone.page.context.browser, phone.page.context.storage_state()
        assert browser is not None
        page = browser.new_page(storage_state=signed_in, device_scale_factor=2)
        page.set_viewport_size({"width": 1380, "height": 720})
        page.goto(f"{checkout.url}/events?inbox=pr-reviewer")
        page.screenshot(path=FOLDER / "console.png")
        page.set_viewport_size({"width": 390, "height": 720})
        page.goto(f"{checkout.url}/questions")
        page.get_by_role("link", name=QUESTION).click()
        page.get_by_role("button", name="Accept", exact=True).wait_for()
        page.screenshot(path=FOLDER / "approval.png")


if __name__ == "__main__":
    main()
