"""Test filtering, viewing, verifying and exporting the audit log."""

from __future__ import annotations

import csv
import io
import json
import re
from typing import Any

import pytest
from sqlalchemy import update

from blueprints.console.tenant import audit
from blueprints.console.tenant.audit import EXPORT_COLUMNS
from restante.accounts.names import display_names
from restante.audit.chain import record_entry
from restante.audit.entries import (
    Action,
    Actor,
    ActorKind,
    AuditContext,
    AuditOutcome,
    NewAuditEntry,
)
from restante.models.audit import AuditEntry
from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, actions, audit_entries, signed_in
from tests.blueprints.support.callbacks import call_out_to, registered
from tests.support.world import World, verbs

CONTEXT = AuditContext(Actor(ActorKind.MEMBER, "opr_" + "1" * 32), "192.0.2.7", "req-1")


def add_entries(
    world: World, *reasons: str, tenant: str = "acme", by: AuditContext = CONTEXT
) -> None:
    entries = [
        NewAuditEntry(world.tenants[tenant], by, Action.AGENT_PAUSE, "agt_1", reason=reason)
        for reason in reasons
    ]
    world.state.database.run(lambda s: [record_entry(s, entry) for entry in entries])


def reasons(browser: Browser) -> list[str]:
    """Return the reasons of the listed entries that `add_entries` created."""
    found = [(row, row.all("td")) for row in browser.page.all("tr") if row.all("td")]
    return [cells[3].text for row, cells in found if row.all("th")[0].text == "agent.pause"]


def export(browser: Browser, format_: str, **fields: str) -> Any:
    form = {"csrf": browser.token(), "format": format_, **fields}
    return browser.post("/audit/export", form)


def test_entries_are_filtered_by_action_actor_and_time(world: World) -> None:
    add_entries(world, "early")
    world.pass_time(3 * 86_400)
    browser = signed_in(world, email="boss@example.com")
    add_entries(world, "late")
    refused = NewAuditEntry(
        world.tenants["acme"], CONTEXT, Action.KEYS_ROTATE, None, AuditOutcome.REFUSED, "no"
    )
    world.state.database.run(lambda s: record_entry(s, refused))
    at = {entry.reason: entry.at for entry in audit_entries(world)}
    day, before = at["late"].date().isoformat(), at["early"].date().isoformat()
    for query, expected in (
        ("", ["late", "early"]),
        ("?action=agent.pause", ["late", "early"]),
        ("?action=agent.create", []),
        (f"?actor={CONTEXT.actor.id}", ["late", "early"]),
        ("?actor=boss@example.com", []),
        ("?target=agt_1", ["late", "early"]),
        (f"?since={day}", ["late"]),
        (f"?until={before}", []),
        (f"?since={before}&until={day}", ["early"]),
        (f"?until={at['late'].isoformat()}-01:00", ["late", "early"]),
        (f"?until={at['late'].isoformat()}%2B01:00", ["early"]),
        (f"?since={at['early'].isoformat()}Z&until={at['late'].isoformat()}", ["early"]),
    ):
        assert browser.get(f"/audit{query}").status_code == 200
        assert reasons(browser) == expected, query
    browser.get("/audit?actor=BOSS@example.com")
    assert "session.begin" in browser.page.text
    browser.get("/audit?action=keys.rotate")
    assert "refused" in browser.page.one("tbody").text
    for query, field in (("?since=yesterday", "since"), ("?action=x+y", "action")):
        assert browser.get(f"/audit{query}").status_code == 200
        assert reasons(browser) == []
        assert browser.page.all("p", role="alert"), field
    assert browser.get("/audit?page=forged").status_code == 404


def test_entries_are_paginated(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "PAGE_SIZE", 3)
    add_entries(world, *"abcdefgh")
    browser = signed_in(world)
    browser.get("/audit?action=agent.pause")
    seen = reasons(browser)
    while more := browser.page.all("a", rel="next"):
        browser.get(more[0].attributes["href"])
        seen += reasons(browser)
    assert seen == list("hgfedcba")


def test_entry_page_shows_details_and_detects_tampering(world: World) -> None:
    add_entries(world, "because")
    browser = signed_in(world)
    browser.get("/audit?action=agent.pause")
    link = browser.page.one("tbody").one("a").attributes["href"]
    browser.get(link)
    for expected in ("agent.pause", "because", "192.0.2.7", "req-1", "Hash is valid"):
        assert expected in browser.page.text, expected
    before = browser.page.one("a", rel="prev").attributes["href"]
    browser.get(before)
    assert browser.page.one("a", rel="next").attributes["href"] == link
    world.state.database.run(
        lambda s: s.execute(
            update(AuditEntry).where(AuditEntry.reason == "because").values(reason="another")
        )
    )
    browser.get(link)
    assert "This entry has been altered" in browser.page.text
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    assert rival.get(link).status_code == 404
    rival.get("/audit")
    assert "another" not in rival.page.text


def test_chain_is_verified_in_batches(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "VERIFY_BATCH_SIZE", 4)
    add_entries(world, *"abcdefgh")
    browser = signed_in(world)
    before = len(audit_entries(world))
    browser.get("/audit/verification")
    steps = 1
    while onward := browser.page.all("meta", **{"http-equiv": "refresh"}):
        browser.get(onward[0].attributes["content"].removeprefix("0;url="))
        steps += 1
    count = sum(entry.chain_id == world.tenants["acme"] for entry in audit_entries(world))
    assert f"Audit log verified: {count} entries, no changes found." in browser.page.text
    assert steps >= 3
    assert not browser.page.all("div", id="poll")
    assert len(audit_entries(world)) == before
    world.state.database.run(
        lambda s: s.execute(update(AuditEntry).where(AuditEntry.reason == "h").values(reason="H"))
    )
    browser.get("/audit/verification")
    while onward := browser.page.all("meta", **{"http-equiv": "refresh"}):
        last = onward[0].attributes["content"].removeprefix("0;url=")
        browser.get(last)
    assert re.search(r"Verification failed at entry \d+: the entry was modified", browser.page.text)
    assert browser.get("/audit/verification?from=forged").status_code == 404
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com")
    assert rival.get(last).status_code == 404


@pytest.mark.parametrize("path", ["/audit", "/events", "/quarantine", "/events/cancel"])
@pytest.mark.parametrize("day", ["2027-01-09", "2027-01-09T00:00"])
def test_range_from_a_day_until_itself_says_how_to_select_that_day(
    world: World, path: str, day: str
) -> None:
    browser = signed_in(world)
    browser.get(f"{path}?since={day}&until={day}")
    assert "For all of 2027-01-09, end it at 2027-01-10T00:00." in browser.page.text


@pytest.mark.all_databases
@pytest.mark.usefixtures("database")
def test_export_is_safe_for_spreadsheets(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "EXPORT_BATCH_SIZE", 3)
    hostile = '=HYPERLINK("//evil.example";"x"), a'
    add_entries(world, *"abcdefg", hostile)
    world.agent("acme", "=1+1", verbs("main"))
    browser = signed_in(world)
    browser.get("/audit")
    assert "prefixed with an apostrophe" in browser.page.text
    response = export(browser, "csv")
    assert response.headers["Content-Type"] == "text/csv; charset=utf-8"
    assert response.headers["Content-Disposition"] == 'attachment; filename="audit.csv"'
    assert response.headers["Cache-Control"] == "no-store"
    assert response.text.startswith('\ufeff"')
    head, *rows = list(csv.reader(io.StringIO(response.text[1:])))
    assert tuple(head) == EXPORT_COLUMNS
    actual = [row[EXPORT_COLUMNS.index("reason")] for row in rows]
    assert f"'{hostile}" in actual
    assert "'=1+1" in actual
    assert actual[-1:] == ["main"] or len(rows) > 10
    assert not [text for row in rows for text in row if text[:1] in ("=", "+", "-", "@")]
    response = export(browser, "jsonl", action="agent.pause")
    lines = [json.loads(line) for line in response.text.splitlines()]
    assert [item["reason"] for item in lines] == [hostile, *"gfedcba"]
    assert actions(world)[-1] == ("audit.export", "done")
    assert audit_entries(world)[-1].reason == "as jsonl: action agent.pause"


def test_export_is_per_tenant_bounded_and_ends_with_session(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit, "EXPORT_BATCH_SIZE", 2)
    add_entries(world, *"abcdef")
    world.tenant("rival", "main")
    add_entries(world, "theirs", tenant="rival")
    platform = signed_in(world, tenant=None, role=Role.PLATFORM_ADMIN, email="p@example.com")
    assert export(platform, "csv").status_code == 403
    browser = signed_in(world)
    assert "theirs" not in export(browser, "jsonl").text
    wrongs: tuple[tuple[dict[str, str], str], ...] = (
        ({}, "Format: Use csv or jsonl"),
        ({"format": "xls"}, "Format: Use csv or jsonl"),
        ({"format": "csv", "since": "yesterday"}, "Start date: Enter a date"),
        ({"format": "csv", "since": "2027-01-09", "until": "2027-01-08"}, "later than its start"),
        ({"format": "csv", "action": "x y"}, "Action: Select an action from the list"),
    )
    for wrong, expected in wrongs:
        response = browser.post("/audit/export", {"csrf": browser.token(), **wrong})
        assert (response.status_code, expected in browser.page.text) == (422, True), wrong
    with monkeypatch.context() as bounded:
        bounded.setattr(audit, "MAX_EXPORT_ENTRIES", 3)
        assert len(export(browser, "jsonl").text.splitlines()) == 3
    response = browser.client.post(
        "/audit/export",
        data={"csrf": browser.token(), "format": "jsonl", "action": "agent.pause"},
        base_url=world.state.settings.public_url,
        buffered=False,
    )
    sent = response.iter_encoded()
    first = next(sent)
    browser.post("/sign-out", {"csrf": browser.token()})
    assert first.count(b"\n") == 2
    assert b"".join(sent) == b""


def test_list_shows_target_names_without_repeating_them(world: World) -> None:
    browser = signed_in(world, email="boss@example.com")
    browser.get("/audit?action=project.create")
    rows = [[cell.text for cell in row.all("td")] for row in browser.page.one("tbody").all("tr")]
    assert [(by, to, why) for _, by, to, why in rows] == [
        ("Application", "other", ""),
        ("Application", "main", ""),
    ]
    browser.get("/audit?action=session.begin")
    cells = [cell.text for cell in browser.page.one("tbody").all("td")]
    assert (cells[1], cells[3]) == ("boss@example.com", "Signed in with a link")


def test_callback_name_is_resolved_only_in_its_tenant(world: World) -> None:
    call_out_to(world)
    agent = world.agent("acme", "planner", verbs("main", "callback"))
    callback_id = registered(agent, url="https://one.example.com/in")
    browser = signed_in(world)
    browser.get("/audit?action=callback.register")
    cells = [cell.text for cell in browser.page.one("tbody").all("td")]
    assert cells[2] == "callback of planner"
    world.tenant("rival", "main")
    names = world.state.database.run(
        lambda s: display_names(s, world.tenants["rival"], [callback_id])
    )
    assert names == {}
