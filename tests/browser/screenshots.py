"""Capture every page in two themes and three widths, empty and seeded (`make screenshots`).

This includes public pages, error pages and the device approval page.
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from playwright.sync_api import Browser, Page

from restante.permissions.roles import Role
from tests.blueprints.console.support.browser import device
from tests.blueprints.console.support.resources import latest_entry_id
from tests.browser.pages import pages_of
from tests.browser.seeded_server import TENANT, SeededServer, seeded_server
from tests.support.chromium import chromium

FOLDER = Path(__file__).resolve().parents[2] / "screenshots"
WIDTHS = (390, 1024, 1440)
HEIGHT = 900
BUSY = "Server is busy"


BARE = ("/", "/sign-in", "/signed-out", "/docs", "/problems", "/problems/stale-claim")
"""Pages that need no sign-in."""
GONE = "/inboxes/nobody"
DEVICE = "/device"
PART = "/progress"
"""The suffix of page fragments, which are skipped."""


def main(words: list[str]) -> None:
    """Capture all pages, or those whose path contains one of `words`."""
    for full in (True, False):
        with tempfile.TemporaryDirectory(prefix="restante-") as folder:
            url = f"sqlite:///{folder}/mail.db"
            with chromium() as browser, seeded_server(url, Path(folder), full=full) as one:
                one.ids |= _examples(one)
                _take(one, browser, FOLDER / ("full" if full else "empty"), words)


def _examples(one: SeededServer) -> dict[str, str]:
    """What more pages can show one of."""
    found = {"operator_id": one.operators[Role.OPERATOR].public_id}
    if one.boss is not None:
        order = {"filter": {}, "reason": "the field is there now", "stagger_seconds": 60}
        found["job_id"] = one.boss.post("admin/quarantine/redrive", order).json["job_id"]
        found["entry_id"] = latest_entry_id(one.world, TENANT)
    return found


def _take(one: SeededServer, browser: Browser, folder: Path, words: list[str]) -> None:
    app = one.world.app
    root = [path for path in pages_of(app, Role.PLATFORM_ADMIN, one.ids) if "/platform" in path]
    own = [path for path in pages_of(app, Role.TENANT_ADMIN, one.ids) if path not in root]
    for role, paths in (
        (Role.TENANT_ADMIN, [*own, GONE]),
        (Role.PLATFORM_ADMIN, root),
        (None, list(BARE)),
    ):
        wanted = [
            path
            for path in paths
            if not path.endswith(PART) and (not words or any(word in path for word in words))
        ]
        for theme in ("light", "dark"):
            for width in WIDTHS:
                how = {"color_scheme": theme, "viewport": {"width": width, "height": HEIGHT}}
                if role is None:
                    context = browser.new_context(base_url=one.served.url, **how)
                else:
                    context = one.context(browser, role, **how)
                page = context.new_page()
                for path in wanted:
                    name = path.strip("/").replace("/", "-") or "home"
                    _show(page, path)
                    page.screenshot(path=folder / f"{name}-{theme}-{width}.png", full_page=True)
                    if path == DEVICE:
                        _look_up(one, page)
                        picture = folder / f"device-looked-up-{theme}-{width}.png"
                        page.screenshot(path=picture, full_page=True)
                context.close()
    sys.stdout.write(f"{folder}\n")


def _look_up(one: SeededServer, page: Page) -> None:
    """What an operator sees of a device before it is let in."""
    page.get_by_label("Code").fill(device(one.world).user_code)
    page.get_by_label("Code").press("Enter")
    page.wait_for_load_state("load")


def _show(page: Page, path: str) -> None:
    """Open a page, retrying while the server is busy."""
    for _ in range(5):
        page.goto(path, wait_until="load")
        if BUSY not in page.content():
            return


if __name__ == "__main__":
    main(sys.argv[1:])
