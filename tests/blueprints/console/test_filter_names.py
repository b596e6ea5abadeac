"""A filter accepts every name that its list shows."""

from __future__ import annotations

from urllib.parse import urlencode

from restante.accounts.projects import create_project
from restante.audit.entries import SERVER
from restante.models.members import Role
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.publishing import publish_due_occurrences
from tests.blueprints.console.support.resources import seed_resources
from tests.support.world import Caller, World


def test_audit_log_can_be_filtered_by_each_actor_and_target(world: World) -> None:
    seed_resources(world, "acme", "billing", slug="main")
    world.state.database.run(
        lambda s: create_project(s, world.tenants["acme"], "billing", audit=SERVER)
    )
    browser, actions = signed_in(world), dict[tuple[str, str], set[str]]()
    path: str | None = "/audit"
    while path:
        browser.get(path)
        for row in browser.page.one("tbody").all("tr"):
            _, actor, target, _ = (cell.text for cell in row.all("td"))
            for key in (("actor", actor), ("target", target)):
                actions.setdefault(key, set()).add(
                    row.one("code" if not row.all("a") else "a").text
                )
        path = next((a.attributes["href"] for a in browser.page.all("a", rel="next")), None)
    actions.pop(("target", "\N{EN DASH}"), None)
    assert {"project.create", "agent.create"} <= actions["target", "billing"]
    assert {("actor", "Server"), ("target", "callback of billing")} <= actions.keys()
    for (name, text), expected in actions.items():
        for action in expected:
            browser.get(f"/audit?{urlencode({name: text, 'action': action})}")
            rows = [row for body in browser.page.all("tbody") for row in body.all("tr")]
            assert {row.all("td")[1 if name == "actor" else 2].text for row in rows} == {text}


def test_events_can_be_filtered_by_a_members_address(world: World, alice: Caller) -> None:
    admin = signed_in(world, role=Role.TENANT_ADMIN)
    alice.publish(alice, type="by.agent")
    admin.get("/schedules/new")
    fields = {"recipient": "alice", "project": "main", "cron": "* * * * *", "payload": "Hi"}
    admin.submit("/schedules/new", name="Report", **fields)
    world.pass_time(61)
    publish_due_occurrences(world)
    for sender in ("ops@example.com", "Ops@Example.com", "member"):
        admin.get(f"/events?sender={sender}")
        (row,) = admin.page.one("tbody").all("tr")
        assert "schedule.message" in row.text


def test_time_filter_names_its_zone(world: World) -> None:
    browser = signed_in(world)
    for query, text in (
        ({"since": "2031-05-01T09:30+02:00"}, "from 2031-05-01 07:30 UTC"),
        ({"since": "2031-05-01", "until": "2031-05-02"}, "from 2031-05-01 until 2031-05-02 UTC"),
    ):
        browser.get(f"/audit?{urlencode(query)}")
        assert browser.page.one("summary", id="chip-time").text == f"Time {text}"
