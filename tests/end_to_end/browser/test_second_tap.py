"""A tap or a key that was meant for one question never answers the next, in Chromium."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import Any

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from restante.models.members import Role
from tests.blueprints.console.support.questions import ask
from tests.blueprints.support.administration import administrator, change
from tests.end_to_end.browser.navigation import open_tab
from tests.end_to_end.browser.seeded_server import TENANT, SeededServer, seeded_server
from tests.support.world import Caller, verbs

pytestmark = pytest.mark.timeout(200)

PHONE, DESKTOP = {"width": 390, "height": 844}, {"width": 1440, "height": 900}
REFUND = {"text": "Refund?", "proposal": {"amount": 80}}
CARRIER = {"text": "Which carrier?", "choices": ["Rail", "Road", "Sea"]}
_numbers = count()


class Queue:
    """A new question inbox of the operator, and a page on which the operator answers it."""

    def __init__(self, asker: Caller, inbox: Caller, page: Page) -> None:
        self.asker, self.inbox, self.page = asker, inbox, page
        self.ids: list[str] = []

    def fill(self, payload: Any, number: int) -> None:
        self.ids = [ask(self.asker, self.inbox, payload, project="billing") for _ in range(number)]
        self.page.goto(f"/questions/{self.ids[0]}")

    def wait_for(self, index: int) -> None:
        """Wait for a question's page, and skip the time in which it ignores every tap."""
        self.page.wait_for_url(f"/questions/{self.ids[index]}")
        self.page.evaluate("document.getAnimations().forEach((each) => each.finish())")

    def count_answered(self) -> int:
        receipts = [self.asker.get(f"events/{event_id}").json for event_id in self.ids]
        return sum(receipt["status"] == "completed" for receipt in receipts)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeededServer]:
    folder = tmp_path_factory.mktemp("second-tap")
    with seeded_server(f"sqlite:///{folder}/restante.db", folder, full=False) as seeded:
        yield seeded


@pytest.fixture
def queue(browser: Browser, server: SeededServer) -> Iterator[Queue]:
    number, world = next(_numbers), server.world
    asker, inbox = (world.agent(TENANT, f"{n}-{number}", verbs("billing")) for n in ("a", "b"))
    admin = administrator(world, TENANT, f"admin-{number}")
    change(admin, inbox, answered_by=["operator@example.com"])
    with server.context(browser, Role.OPERATOR, viewport=PHONE, has_touch=True) as context:
        yield Queue(asker, inbox, open_tab(context))
    change(admin, inbox, answered_by=[])


def tap(control: Locator) -> dict[str, float]:
    """Tap the middle of a control, and return that point."""
    control.scroll_into_view_if_needed()
    box = control.bounding_box()
    assert box is not None
    point = {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2}
    control.page.touchscreen.tap(**point)
    return point


def assert_no_button_at(page: Page, point: dict[str, float]) -> None:
    find = "({x, y}) => document.elementFromPoint(x, y).closest('button')?.textContent"
    for slip in (-20, 0, 20):
        assert page.evaluate(find, point | {"y": point["y"] + slip}) is None


@pytest.mark.parametrize("size", [PHONE, DESKTOP], ids=["phone", "desktop"])
@pytest.mark.parametrize(("payload", "name"), [(REFUND, "Accept"), (CARRIER, "Road")])
def test_each_answer_takes_one_tap_and_leaves_no_button_under_the_finger(
    queue: Queue, size: Any, payload: Any, name: str
) -> None:
    page = queue.page
    page.set_viewport_size(size)
    queue.fill(payload, 4)
    for index in range(1, 4):
        button = page.get_by_role("button", name=name, exact=True)
        expect(button).to_be_in_viewport(ratio=1)
        point = tap(button)
        queue.wait_for(index)
        assert_no_button_at(page, point)
        assert queue.count_answered() == index


def test_place_stays_clear_after_a_poll_and_after_going_back(queue: Queue) -> None:
    page = queue.page
    queue.fill(REFUND, 2)
    point = tap(page.get_by_role("button", name="Accept"))
    queue.wait_for(1)
    ask(queue.asker, queue.inbox, project="billing")
    page.evaluate("htmx.ajax('GET', location.pathname, {source: '#poll'})")
    expect(page.locator("#main-nav b")).to_contain_text("2")
    assert_no_button_at(page, point)
    page.go_back()
    expect(page.get_by_text("answered this question")).to_be_visible()
    expect(page.get_by_role("button", name="Accept")).to_have_count(0)
    page.go_forward()
    queue.wait_for(1)
    assert_no_button_at(page, point)


def test_row_of_the_list_leaves_no_button_under_the_finger(queue: Queue) -> None:
    queue.fill(CARRIER, 8)
    queue.page.goto("/questions")
    point = tap(queue.page.locator("[data-row] a").nth(4))
    queue.wait_for(4)
    assert_no_button_at(queue.page, point)


def test_page_that_is_still_loading_takes_no_answer(queue: Queue) -> None:
    queue.page.add_init_script("""
      new MutationObserver((_, observer) => {
        const button = document.querySelector("[value=accept]");
        if (!button) return;
        observer.disconnect();
        window.wasSent = button.dispatchEvent(new MouseEvent("click", { bubbles: true, cancelable: true }));
      }).observe(document, { childList: true, subtree: true });
    """)
    queue.fill(REFUND, 1)
    assert queue.page.evaluate("window.wasSent") is False


def test_held_key_answers_one_question(queue: Queue) -> None:
    page = queue.page
    queue.fill(REFUND, 2)
    page.get_by_role("button", name="Accept").focus()
    page.keyboard.down("Enter")
    queue.wait_for(1)
    for key in ("Enter", "Enter", "Space"):
        page.keyboard.down(key)
    page.keyboard.up("Space")
    assert page.evaluate("document.activeElement === document.body")
    assert queue.count_answered() == 1
