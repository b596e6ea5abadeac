"""Capture every page in two themes and three widths, empty and seeded (`make screenshots`).

This includes public pages, error pages and the device approval page.
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from playwright.sync_api import Browser, Page

from restante.models.members import Role
from tests.blueprints.console.support.logins import device
from tests.blueprints.console.support.resources import latest_entry_id
from tests.end_to_end.browser.pages import pages_of
from tests.end_to_end.browser.seeded_server import TENANT, SeededServer, seeded_server
from tests.support.paths import ROOT
from tests.support.programs.chromium import chromium

FOLDER = ROOT / "screenshots"
WIDTHS = (390, 1024, 1440)
HEIGHT = 900
BUSY = "Server is busy"


PUBLIC_PAGES = ("/", "/sign-in", "/signed-out", "/docs", "/problems", "/problems/stale-claim")
"""Pages that need no sign-in."""
MISSING_PAGE = "/inboxes/nobody"
DEVICE = "/device"


def main(words: list[str]) -> None:
    """Capture all pages, or those whose path contains one of `words`."""
    for full in (True, False):
        with tempfile.TemporaryDirectory(prefix="restante-") as folder:
            url = f"sqlite:///{folder}/mail.db"
            with chromium() as browser, seeded_server(url, Path(folder), full=full) as server:
                server.ids |= _create_example_ids(server)
                _capture_pages(server, browser, FOLDER / ("full" if full else "empty"), words)


def _create_example_ids(server: SeededServer) -> dict[str, str]:
    """Return example IDs for the pages that the seed data does not cover."""
    found = {"member_id": server.members[Role.OPERATOR].public_id}
    if server.admin_service is not None:
        order = {"filter": {}, "reason": "the field is there now", "canary": True}
        found["job_id"] = server.admin_service.post("admin/quarantine/redrive", order).json[
            "job_id"
        ]
        found["entry_id"] = latest_entry_id(server.world, TENANT)
    return found


def _capture_pages(server: SeededServer, browser: Browser, folder: Path, words: list[str]) -> None:
    app = server.world.app
    root = [path for path in pages_of(app, Role.PLATFORM_ADMIN, server.ids) if "/platform" in path]
    own = [path for path in pages_of(app, Role.TENANT_ADMIN, server.ids) if path not in root]
    for role, paths in (
        (Role.TENANT_ADMIN, [*own, MISSING_PAGE]),
        (Role.PLATFORM_ADMIN, root),
        (None, list(PUBLIC_PAGES)),
    ):
        wanted = [path for path in paths if not words or any(word in path for word in words)]
        for theme in ("light", "dark"):
            for width in WIDTHS:
                how = {"color_scheme": theme, "viewport": {"width": width, "height": HEIGHT}}
                if role is None:
                    context = browser.new_context(base_url=server.served.url, **how)
                else:
                    context = server.context(browser, role, **how)
                page = context.new_page()
                for path in wanted:
                    name = path.strip("/").replace("/", "-") or "home"
                    _open_page(page, path)
                    page.screenshot(path=folder / f"{name}-{theme}-{width}.png", full_page=True)
                    if path == DEVICE:
                        _enter_device_code(server, page)
                        picture = folder / f"device-looked-up-{theme}-{width}.png"
                        page.screenshot(path=picture, full_page=True)
                context.close()
    sys.stdout.write(f"{folder}\n")


def _enter_device_code(server: SeededServer, page: Page) -> None:
    """Open the approval page of a new device login."""
    page.get_by_label("Code").fill(device(server.world).user_code)
    page.get_by_label("Code").press("Enter")
    page.wait_for_load_state("load")


def _open_page(page: Page, path: str) -> None:
    """Open a page, retrying while the server is busy."""
    for _ in range(5):
        page.goto(path, wait_until="load")
        if BUSY not in page.content():
            return


if __name__ == "__main__":
    main(sys.argv[1:])
