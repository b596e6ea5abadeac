"""Capture the README's pictures from a demo server with its live sample agents."""

from __future__ import annotations

import tempfile
from pathlib import Path

from tests.end_to_end.browser.live_demo import live_demo, load_sample_data, open_callback_review
from tests.support.paths import ROOT
from tests.support.programs.chromium import chromium

FOLDER = ROOT / "docs/images"
HISTORY_SECONDS = 240
"""How long the sample agents work first, so that the charts have several samples."""


def main() -> None:
    with (
        tempfile.TemporaryDirectory(prefix="restante-") as folder,
        chromium() as browser,
        live_demo(browser, Path(folder)) as demo,
    ):
        load_sample_data(demo.page)
        demo.page.wait_for_timeout(HISTORY_SECONDS * 1000)
        page = browser.new_page(
            base_url=demo.page.url,
            storage_state=demo.page.context.storage_state(),
            viewport={"width": 1280, "height": 960},
            device_scale_factor=1.5,
        )
        page.goto("/overview", wait_until="networkidle")
        page.screenshot(path=FOLDER / "console.png")
        open_callback_review(page)
        page.get_by_role("button", name="Approve callback").wait_for()
        page.screenshot(path=FOLDER / "approval.png")


if __name__ == "__main__":
    main()
