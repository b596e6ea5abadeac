"""Test the lists that search in steps: their steps, their polls and their links."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from blueprints.console.common.filter_bar import with_query
from blueprints.console.inboxes import event_list
from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS, Action
from restante.models.members import Role
from restante.storage import search_steps
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.pages import row_event_ids
from tests.blueprints.support.events import quarantine_events, settle
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.statements import collect_statements
from tests.support.world import Caller, World

STEP = {"HX-Request": "true", "HX-Trigger": "search-step"}
POLL = {"HX-Request": "true", "HX-Trigger": "poll"}
RARE = "/events?type=rare"


@pytest.fixture(autouse=True)
def short_steps(database: TestDatabase, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search_steps, "SCAN_LIMIT", 2)


def publish(agent: Caller, *types: str) -> list[str]:
    """Publish an event of each type, and return the IDs of the rare ones, newest first."""
    events = [(type_, agent.publish(agent, type=type_)[0]["event_id"]) for type_ in types]
    return [event_id for type_, event_id in reversed(events) if type_ == "rare"]


def find_next_step(browser: Browser) -> str | None:
    links = browser.page.all("a", id="next-step")
    return links[0].attributes["href"] if links else None


def finish_search(browser: Browser, headers: dict[str, str] = STEP) -> int:
    """Take the remaining steps of the current page's search, and return their number."""
    steps = 0
    while url := find_next_step(browser):
        assert browser.get(url, headers=headers).status_code == 200
        steps += 1
    return steps


def search(browser: Browser, path: str, headers: dict[str, str] = STEP) -> int:
    assert browser.get(path).status_code == 200
    return finish_search(browser, headers)


def poll(browser: Browser, path: str) -> None:
    token = browser.page.one("div", id="search-progress").attributes["data-token"]
    assert browser.get(with_query(path, {"progress": token}), headers=POLL).status_code == 200


@pytest.mark.parametrize("headers", [STEP, {}], ids=["script", "link"])
@pytest.mark.parametrize(
    "query", ["type=rare", "type=rare&recipient=alice", "type=rare&recipient=alice&since=1h"]
)
def test_steps_collect_the_matches_of_the_whole_history(
    world: World, alice: Caller, query: str, headers: dict[str, str]
) -> None:
    wanted = publish(alice, "rare", *"aaa", "rare", *"aaa", "rare")
    browser = signed_in(world)
    assert search(browser, f"/events?{query}", headers) == 4
    assert row_event_ids(browser) == wanted
    assert browser.page.all("a", rel="next") == []


def test_search_ends_with_a_full_page_and_the_next_page_goes_on(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_list, "PAGE_SIZE", 2)
    wanted = publish(alice, "rare", *"aaa", "rare", "rare", *"aaa", "rare")
    browser = signed_in(world)
    assert search(browser, RARE) == 2
    assert row_event_ids(browser) == wanted[:2]
    search(browser, browser.page.one("a", rel="next").attributes["href"])
    assert row_event_ids(browser) == wanted[2:]


def test_poll_keeps_old_matches_and_does_not_search_again(world: World, alice: Caller) -> None:
    old = publish(alice, "rare", *"aaaaaa")
    browser = signed_in(world)
    search(browser, RARE)
    new = publish(alice, "rare")
    for _ in range(3):
        poll(browser, RARE)
        assert (row_event_ids(browser), find_next_step(browser)) == (new + old, None)
        publish(alice, "a")


def test_poll_after_a_burst_searches_only_the_new_events(world: World, alice: Caller) -> None:
    old = publish(alice, "rare", *"a" * 12)
    browser = signed_in(world)
    search(browser, RARE)
    new = publish(alice, "rare", *"aaaa")
    poll(browser, RARE)
    assert row_event_ids(browser) == old
    assert finish_search(browser) == 2
    assert row_event_ids(browser) == new + old


@pytest.mark.parametrize("newer_events", [0, 4])
def test_new_match_moves_an_old_one_to_the_next_page(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch, newer_events: int
) -> None:
    monkeypatch.setattr(event_list, "PAGE_SIZE", 2)
    old = publish(alice, "rare", *"aaa", "rare", *"aaa")
    browser = signed_in(world)
    search(browser, RARE)
    new = publish(alice, "rare", *"a" * newer_events)
    poll(browser, RARE)
    finish_search(browser)
    assert row_event_ids(browser) == [*new, old[0]]
    search(browser, browser.page.one("a", rel="next").attributes["href"])
    assert row_event_ids(browser) == old[1:]


def test_poll_drops_a_match_whose_status_has_changed(world: World, alice: Caller) -> None:
    wanted = publish(alice, "rare", "rare", *"aaaaa")
    browser, path = signed_in(world), f"{RARE}&status=pending"
    search(browser, path)
    alice.claim(limit=1)
    poll(browser, path)
    assert (row_event_ids(browser), find_next_step(browser)) == (wanted[:1], None)


def test_side_panel_and_payloads_keep_the_matches(world: World, alice: Caller) -> None:
    wanted = publish(alice, "rare", *"aaaaaa")
    browser = signed_in(world)
    search(browser, RARE)
    browser.get(browser.page.one("a", title="Preview event").attributes["href"])
    assert row_event_ids(browser) == wanted
    actions = [form.attributes.get("action", "") for form in browser.page.all("form")]
    (toggle,) = (url for url in actions if url.startswith("/events/payloads") and "progress" in url)
    browser.post(toggle, {"csrf": browser.page.form("/sign-out")["csrf"]})
    browser.follow()
    assert row_event_ids(browser) == wanted


@pytest.mark.parametrize("text", ["", "needle"])
def test_list_with_payloads_goes_on_only_when_asked(world: World, alice: Caller, text: str) -> None:
    publish(alice, "rare", *"aaaaaa", "rare")
    browser = signed_in(world)
    browser.post("/events/payloads?type=rare", {"csrf": browser.token(), "text": text})
    browser.follow()
    assert "Search older events" in browser.page.text
    assert find_next_step(browser) is None


def test_payload_search_passes_over_the_events_that_its_filter_excludes(
    world: World, alice: Caller
) -> None:
    (wanted,) = alice.publish(alice, type="rare", payload={"text": "needle"})
    publish(alice, *"aaaaaa")
    browser = signed_in(world)
    browser.post("/events/payloads?type=rare", {"csrf": browser.token(), "text": "needle"})
    browser.follow()
    assert row_event_ids(browser) == [wanted["event_id"]]


def test_token_is_valid_only_for_its_filter_and_tenant(world: World, alice: Caller) -> None:
    publish(alice, *"aaa")
    browser = signed_in(world)
    browser.get(RARE)
    url = str(find_next_step(browser))
    assert browser.get(url.replace("type=rare", "type=a")).status_code == 404
    world.tenant("rival", "main")
    assert signed_in(world, tenant="rival", email="r@example.com").get(url).status_code == 404


def hide_event(world: World, agent: Caller) -> tuple[str, str]:
    return RARE, publish(agent, "rare", *"aaaaaa")[0]


def hide_value(world: World, agent: Caller) -> tuple[str, str]:
    publish(agent, "refund.rare", *"aaaaaa", "refund.other")
    return "/search?q=refund", "type=refund.rare"


def hide_scheduled_value(world: World, agent: Caller) -> tuple[str, str]:
    for seconds, type_ in enumerate([*"aaaaaa", "refund.rare"], start=600):
        agent.publish(agent, type=type_, delay_seconds=seconds)
    return "/search?q=refund", "type=refund.rare"


def hide_completed_event(world: World, agent: Caller) -> tuple[str, str]:
    (wanted,) = publish(agent, "rare", *"aaaaaa")
    settle(agent, agent.claim(limit=1)[0])
    return f"/inboxes/{agent.id}?status=completed", wanted


def hide_quarantined_event(world: World, agent: Caller) -> tuple[str, str]:
    (wanted,) = publish(agent, "rare")
    settle(agent, agent.claim(limit=1)[0], "reject", reason="a")
    quarantine_events(agent, agent, *"aaaaaa")
    return "/quarantine/events?type=rare", wanted


def hide_audit_entry(world: World, agent: Caller) -> tuple[str, str]:
    admin = AdminCaller(world.tenants["acme"], IN_PROCESS, role=Role.OPERATOR)
    for action in (Action.GRANT_ASSIGN, *[Action.AGENT_PAUSE] * 6):
        world.state.database.run(lambda s, a=action: admin.record(s, a, "x", reason=f"Why {a}"))
    return f"/audit?target=x&action={Action.GRANT_ASSIGN}", f"Why {Action.GRANT_ASSIGN}"


def hide_scope_change(world: World, agent: Caller) -> tuple[str, str]:
    return "/scopes/history?agent=x", hide_audit_entry(world, agent)[1]


@pytest.mark.parametrize(
    "hide",
    [
        hide_event,
        hide_value,
        hide_scheduled_value,
        hide_completed_event,
        hide_quarantined_event,
        hide_audit_entry,
        hide_scope_change,
    ],
)
def test_each_list_finds_an_old_row_in_steps_that_do_not_render_the_page(
    world: World, alice: Caller, hide: Callable[[World, Caller], tuple[str, str]]
) -> None:
    path, wanted = hide(world, alice)
    browser, engine = signed_in(world), world.state.database.engine
    with collect_statements(engine) as of_page:
        browser.get(path)
    assert "Searched 2 " in browser.page.text
    assert wanted not in browser.page.one("main").text
    with collect_statements(engine) as of_step:
        browser.get(str(find_next_step(browser)), headers=STEP)
    assert "Searched 4 " in browser.page.text
    assert browser.page.all("nav") == []
    assert len(of_step) < len(of_page)
    assert [statement for statement in of_step if "count(" in statement.lower()] == []
    assert finish_search(browser) == 2
    assert wanted in browser.answer.text


def test_search_box_keeps_earlier_values_and_stops_at_a_full_page(
    world: World, alice: Caller
) -> None:
    publish(alice, *(f"refund.{number:02}" for number in range(16)))
    browser = signed_in(world)
    search(browser, "/search?q=refund")
    assert [item.text for item in browser.page.all("li")] == [
        f"refund.{number:02}" for number in range(4, 14)
    ]
    search(browser, browser.page.one("a", rel="next").attributes["href"])
    assert [item.text for item in browser.page.all("li")] == [f"refund.0{n}" for n in range(4)]


def test_search_box_finds_the_error_of_an_old_event(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.quarantine.error_search.SCAN_LIMIT", 1)
    quarantine_events(alice, alice, *(f"Order {number} is missing" for number in range(7701, 7707)))
    browser = signed_in(world)
    search(browser, "/search?q=7701")
    assert "Order 7701 is missing" in browser.page.text
