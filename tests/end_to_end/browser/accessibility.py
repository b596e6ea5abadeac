"""Check that a page is accessible and fits its window."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from playwright.sync_api import Page

from tests.support.programs.axe_core import OF_COLOUR, found_by

VIEWPORTS: dict[tuple[int, int], dict[Literal["light", "dark"], tuple[str, ...]]] = {
    (1440, 900): {"light": (), "dark": OF_COLOUR},
    (390, 844): {"dark": (), "light": OF_COLOUR},
}


def overflow_pixels(page: Page) -> int:
    """How far a page goes beyond its window, in pixels."""
    found: int = page.evaluate(
        "document.documentElement.scrollWidth - document.documentElement.clientWidth"
    )
    return found


def find_problems(page: Page) -> Iterator[str]:
    """Yield the overflow and accessibility problems of a page in each width and theme."""
    for (width, height), themes in VIEWPORTS.items():
        page.set_viewport_size({"width": width, "height": height})
        if overflow_pixels(page) > 0:
            yield f"{width}: {overflow_pixels(page)} px wider than the window"
        for theme, rules in themes.items():
            page.emulate_media(color_scheme=theme)
            yield from (f"{theme} {width}: {line}" for line in found_by(page, rules))


def check_page(page: Page, heading: str) -> None:
    """Wait for the page with this heading, and check its accessibility."""
    page.get_by_role("heading", level=1, name=heading).wait_for()
    page.wait_for_load_state()
    assert list(find_problems(page)) == []


def assert_fits_screen(page: Page) -> None:
    """Nothing is wider than the screen (WCAG 2.2, 1.4.10)."""
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
