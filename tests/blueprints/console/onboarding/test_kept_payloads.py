"""Test that completed events can be found, read and sent again with the default settings."""

from __future__ import annotations

from pathlib import Path

import pytest

from restante.accounts.projects import load_projects
from restante.accounts.tenants import get_tenant
from restante.models.members import Role
from restante_server.cli.demo import make_demo
from tests.blueprints.console.support.browser import Browser, actions, audit_entries, signed_in
from tests.blueprints.console.support.logins import device
from tests.blueprints.console.support.payloads import (
    IBAN,
    search_payloads,
    set_redacted_paths,
    show_contents,
)
from tests.blueprints.support.events import settle_next
from tests.support.world import Caller, World, verbs

WEEK = 7 * 86_400


@pytest.fixture
def worker(world: World, admin: Browser) -> Caller:
    """An agent in the project `shop`, which was created in the console."""
    admin.get("/projects")
    admin.send("/projects", slug="shop")
    return world.agent("acme", "worker", verbs("shop"))


def complete(worker: Caller, payload: str, project: str = "shop") -> str:
    """Publish a payload as it is written, complete the event and return its ID."""
    body = (
        f'{{"recipients":["worker"],"project":"{project}","type":"order","correlation_id":"c",'
        f'"ordering_key":"k","payload":{payload}}}'
    )
    response = worker.post("events", data=body, content_type="application/json")
    settle_next(worker, "ack")
    return str(response.json["events"][0]["event_id"])


@pytest.mark.parametrize("origin", ["demo", "/projects", "/inboxes/new", "/device"])
def test_completed_event_is_found_by_text_and_shown_in_its_conversation(
    world: World, admin: Browser, tmp_path: Path, origin: str
) -> None:
    tenant, database = "demo" if origin == "demo" else "acme", world.state.database
    if origin == "demo":
        make_demo(database, tmp_path, "http://localhost")
        world.tenants[tenant] = database.run(lambda s: get_tenant(s, tenant)).id
    elif origin == "/device":
        admin.get(origin)
        admin.send(origin, user_code=device(world, agent_name="new").user_code)
        admin.send("/device/approve", same="yes", new_project="demo")
    else:
        admin.get(origin)
        admin.send(origin, slug="demo", name="new", new_project="demo")
    worker = world.agent(tenant, "worker", verbs("demo"))
    event_id = complete(worker, '{"text": "Ship to Nordvik?"}', "demo")
    member = signed_in(world, tenant=tenant)
    assert search_payloads(member, "nordvik") == [event_id]
    show_contents(member)
    assert "Ship to Nordvik?" in member.page.text
    projects = database.run(lambda s: load_projects(s, world.tenants[tenant]))
    assert projects["demo"].keep_payload_seconds == WEEK


def test_project_page_takes_a_duration_with_a_unit(admin: Browser, worker: Caller) -> None:
    path, name = "/projects/shop", "keep_payload_seconds"
    for shown, number, unit in (
        ("7 days", "120", "min"),
        ("2 hours", "0", "h"),
        ("0 days", "366", "d"),
    ):
        admin.get(path)
        selected = admin.page.one("select", name=f"{name}_unit").one("option", selected="")
        assert f"{admin.page.form(path)[name]} {selected.text}" == shown
        admin.send(path, keep_payload_seconds=number, keep_payload_seconds_unit=unit)
    assert "365 days" in admin.page.one("p", id=f"error-{name}").text


def test_largest_payload_is_sent_again_once_unchanged_and_audited(
    world: World, admin: Browser, worker: Caller
) -> None:
    set_redacted_paths(world, "/iban")
    start = f'{{"iban": "{IBAN}",\n "n": 1.10, "raw": "\\u0000\\r</textarea>&amp;é'
    payload = (
        start + "%" * (world.state.settings.payload_limit_bytes - len(start.encode()) - 2) + '"}'
    )
    event_id = complete(worker, payload)
    admin.get(f"/events/{event_id}")
    admin.submit(f"/events/{event_id}/again")
    assert actions(world)[-1] == ("payload.read", "done")
    form = admin.page.form("/events/new") | {"project": "shop"}
    for _ in range(2):
        assert admin.post("/events/new", form).status_code == 303
    assert actions(world).count(("event.send", "done")) == 1
    assert audit_entries(world)[-1].reason.endswith(f"based on {event_id}")
    (copy,) = worker.claim()
    assert (copy["type"], copy["correlation_id"], copy["ordering_key"]) == ("order", "c", "k")
    assert payload in worker.get(f"A/inbox/{copy['event_id']}").text


def test_only_the_tenants_admin_can_send_again(world: World, worker: Caller) -> None:
    path = f"/events/{complete(worker, '{}')}"
    world.tenant("rival", "shop")
    rival = signed_in(world, tenant="rival", role=Role.TENANT_ADMIN)
    for browser, status in ((signed_in(world), 403), (rival, 404)):
        assert "Send again" not in browser.get(path).text
        assert browser.post(f"{path}/again", {"csrf": browser.token()}).status_code == status


def test_erased_or_expired_payload_cannot_be_sent_again(
    world: World, admin: Browser, worker: Caller
) -> None:
    erased, expired = (f"/events/{complete(worker, '{}')}" for _ in range(2))
    admin.post(f"{erased}/again", {"csrf": admin.token()})
    admin.follow()
    form = admin.page.form("/events/new") | {"project": "shop"}
    admin.post(f"{erased}/erase", {"csrf": form["csrf"], "audit_reason": "Requested"})
    assert "The original event was erased" in admin.post("/events/new", form).text
    assert worker.claim() == []
    for path, seconds, note in ((erased, 0, "was erased"), (expired, WEEK, "is no longer kept")):
        world.pass_time(seconds)
        later = signed_in(world, role=Role.TENANT_ADMIN, email=f"{seconds}@example.com")
        later.post(f"{path}/again", {"csrf": later.token()})
        later.follow()
        assert f"The payload {note}" in later.follow().text
        assert "Send again" not in later.page.text


@pytest.mark.parametrize("delay", ["", "60"])
def test_erasing_the_original_erases_a_copy_in_another_inbox(
    world: World, admin: Browser, worker: Caller, delay: str
) -> None:
    world.agent("acme", "other", verbs("shop"))
    path = f"/events/{complete(worker, '{}')}"
    admin.post(f"{path}/again", {"csrf": admin.token()})
    admin.follow()
    form = admin.page.form("/events/new") | {"project": "shop", "recipient": "other"}
    copy_id = admin.post("/events/new", form | {"delay_seconds": delay}).location.split("/")[-1]
    admin.post(f"{path}/erase", {"csrf": form["csrf"], "audit_reason": "Requested"})
    assert "The payload was erased" in admin.get(f"/events/{copy_id}").text
