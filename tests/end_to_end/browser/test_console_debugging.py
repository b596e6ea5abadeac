"""Debug real agents in a browser: stack traces, the JSON viewer and conversations."""

from __future__ import annotations

import json
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, expect

from restante.models.members import Role
from restante_agent import Agent, Delivery
from tests.end_to_end.browser.navigation import open_tab
from tests.end_to_end.browser.seeded_server import TENANT, SeededServer, seeded_server
from tests.sdk.python.agents import running
from tests.sdk.python.real_server import Account
from tests.support.databases.per_worker import create_empty
from tests.support.programs.axe_core import found_by, script
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.world import Caller, verbs

pytestmark = [
    pytest.mark.long_simulation(reason="plays failing agents and their conversations"),
    pytest.mark.timeout(400),
]
HANDLER = """
import json, sys
def descend(payload, depth):
    if depth % 2: return descend(payload, depth - 1)
    if depth: return descend(payload, depth=depth - 1)
    if "amount" in payload: raise ValueError("Invalid amount\\n" + "detail\\n" * 900)
    return payload["currency"]
descend(json.load(sys.stdin)["payload"], 60)
"""


@pytest.fixture(scope="module")
def server(worker_folder: Path, worker_name: str) -> Iterator[SeededServer]:
    url = create_empty("sqlite", f"restante_{worker_name}_debugging", worker_folder)
    with seeded_server(url, worker_folder, full=False) as started:
        yield started


@pytest.fixture
def page(browser: Browser, server: SeededServer) -> Iterator[Page]:
    """A tenant admin's page. Script errors fail the test."""
    permissions = ["clipboard-read", "clipboard-write"]
    context = server.context(browser, Role.TENANT_ADMIN, permissions=permissions)
    opened = open_tab(context)
    errors: list[str] = []
    opened.on("pageerror", lambda error: errors.append(str(error)))
    yield opened
    context.close()
    assert errors == []


def create_agent(server: SeededServer, name: str) -> tuple[Caller, Account]:
    caller = server.world.agent(TENANT, name, verbs("support"))
    return caller, Account(server.served.url, caller.id, caller.secret)


def copy_from(page: Page, label: str) -> str:
    block = page.get_by_role("group", name=label)
    block.get_by_role("button", name="Copy").click()
    expect(block.get_by_role("button", name="Copied")).to_be_visible()
    return str(page.evaluate("navigator.clipboard.readText()"))


def test_exception_of_a_command_reaches_the_console(
    page: Page, server: SeededServer, tmp_path: Path
) -> None:
    caller, account = create_agent(server, "failing")
    payload = {"id": 12345678901234567890123, "lines": [{"sku": "FUEL"}]}
    fields = {"project": "support", "type": "invoice", "max_attempts": 1}
    (event,) = caller.publish(caller, payload=payload, **fields)
    caller.publish(caller, payload={"amount": 1}, **fields)
    (tmp_path / "handler.py").write_text(HANDLER)
    command = shlex.join([sys.executable, str(tmp_path / "handler.py")])
    account.run("listen", "--until-empty", "--exec", command, state=tmp_path)
    page.goto("/quarantine")
    for summary in ("KeyError: 'currency'", "ValueError: Invalid amount"):
        expect(page.locator("#causes li", has_text=summary)).to_have_count(1)
    expect(page.locator("main")).not_to_contain_text("Traceback")
    page.locator("#causes li", has_text="KeyError").locator("a").first.click()
    page.get_by_role("button", name="Show stack trace").click()
    sample = page.get_by_role("group", name="Sample stack trace")
    expect(sample.locator("mark")).to_have_text("KeyError: 'currency'")
    page.goto(f"/events/{event['event_id']}")
    expect(page.locator("#last-error")).to_contain_text("KeyError: 'currency'")
    trace = copy_from(page, "Stack trace")
    assert trace.startswith("Traceback (most recent call last):\n  File")
    assert trace.endswith("\nKeyError: 'currency'")
    page.get_by_role("button", name="Collapse all").click()
    expect(page.locator(".json-tree").get_by_text("FUEL")).to_be_hidden()
    page.get_by_role("button", name="Expand all").click()
    expect(page.locator(".json-tree").get_by_text("FUEL")).to_be_visible()
    page.get_by_label("Raw").check()
    expect(page.locator(".json-raw")).to_be_visible()
    assert json.loads(copy_from(page, "Payload")) == payload


def test_exchange_between_agents_appears_live(
    page: Page, server: SeededServer, tmp_path: Path
) -> None:
    (_, planner), (_, pricer) = create_agent(server, "planner"), create_agent(server, "pricer")
    page.goto("/projects/support")
    page.get_by_label("Keep payloads for").fill("1")
    page.get_by_role("button", name="Save").click()

    def price(delivery: Delivery) -> Any:
        with pricer.client() as client:
            question = {"text": f"How heavy is {delivery.event.payload['item']}?"}
            weight = client.ask(
                "planner",
                question,
                type="weight.asked",
                correlation_id=delivery.event.correlation_id,
            )
            return {"price": 2 * weight}

    with (
        planner.client() as asking,
        pricer.client() as pricing,
        running(Agent(asking, lambda _: 21, state_dir=tmp_path / "planner")),
        running(Agent(pricing, price, state_dir=tmp_path / "pricer")),
    ):
        asking.ask("pricer", {"item": "crate"}, type="price.asked", correlation_id="order-1")
        page.goto("/conversations?correlation_id=order-1")
        page.get_by_role("button", name="Show contents").click()
        messages = page.locator("#messages > li")
        messages.first.locator("summary").first.click()
        asking.ask("pricer", {"item": "drum"}, type="price.asked", correlation_id="order-1")
    expect(messages.locator("h3")).to_have_text(["planner →to pricer", "pricer →to planner"] * 2)
    expect(messages.nth(2)).to_contain_text('"price": 42')
    expect(messages.nth(3)).to_contain_text("How heavy is drum?")
    expect(messages.nth(3)).to_contain_text("In reply to #2 price.asked")
    expect(messages.first.locator("details").first).not_to_have_attribute("open", "")


def test_links_in_event_rows_are_large_enough_targets(page: Page, server: SeededServer) -> None:
    caller, _ = create_agent(server, "an-agent-whose-name-is-wider-than-its-column")
    for text in ("a", "long" * 30):
        caller.publish(caller, project="support", type=text, ordering_key=text, correlation_id=text)
    page.add_init_script(skip_if_unavailable(script))
    for path in ("/events", f"/inboxes/{caller.id}"):
        page.goto(path)
        for width in (390, 1440):
            page.set_viewport_size({"width": width, "height": 900})
            assert found_by(page, ["target-size"]) == [], (path, width)
