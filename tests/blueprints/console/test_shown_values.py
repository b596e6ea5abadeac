"""Test that a form grants or destroys only what its page showed."""

from __future__ import annotations

from typing import Any
from uuid import uuid4

import pytest

from restante.context import SessionTimeouts
from restante.models.members import Member, Role
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    make_member,
    reauthenticate,
    signed_in,
)
from tests.blueprints.console.support.forms import list_forms
from tests.blueprints.console.support.logins import device, submit_code
from tests.blueprints.console.support.publishing import make_schedule, make_source
from tests.blueprints.support.administration import run_bulk_jobs
from tests.blueprints.support.browser_logins import McpClient, read_redirect, register, submit
from tests.blueprints.support.callbacks import call_out_to, decided, registered
from tests.blueprints.support.events import quarantine_events, settle_next
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.support.databases.markers import find_marker
from tests.support.world import Caller, World, verbs

OLD_URL, NEW_URL = (
    "https://hooks.example.com/hook/Aa11Bb22",
    "https://hooks.example.com/hook/Zz99Yy88",
)
SUDO_SECONDS = SessionTimeouts().sudo.total_seconds() + 1
CHANGED = "The details have changed"


@pytest.fixture
def member(world: World) -> Member:
    return make_member(world, role=Role.TENANT_ADMIN)


@pytest.fixture
def browser(world: World, member: Member) -> Browser:
    return signed_in(world, member)


@pytest.fixture
def agent(world: World) -> Caller:
    world.tenant("shop", "main", "billing")
    call_out_to(world)
    return world.agent("shop", "clerk", verbs("main", "read", "claim", "callback"))


@pytest.fixture
def owner(world: World, agent: Caller) -> Member:
    return make_member(world, "shop", Role.TENANT_ADMIN, "owner@example.com")


@pytest.fixture
def service(world: World, agent: Caller) -> Caller:
    return world.service("shop", "admin", ALL_TENANT)


def change_callback(agent: Caller, callback_id: str, **changes: Any) -> None:
    changed = agent.call("PATCH", f"A/callbacks/{callback_id}", json=changes)
    assert changed.json["status"] == "pending_approval", changed.text


def read_status(service: Caller, callback_id: str) -> str:
    return service.get(f"admin/callbacks/{callback_id}").json["status"]


def set_grants(world: World, client: Caller, scopes: list[str]) -> None:
    """Replace a client's scopes as another tenant admin."""
    other = signed_in(
        world, tenant="shop", role=Role.TENANT_ADMIN, email=f"{uuid4().hex}@example.com"
    )
    other.get(f"/inboxes/{client.id}/grants" if "agt_" in client.id else f"/services/{client.id}")
    previous = [box.attributes["value"] for box in other.page.all("input", name="previous_grant")]
    form = {"client": client.id, "grant": scopes, "previous_grant": previous, "audit_reason": "New"}
    assert other.post("/scopes/apply", {"csrf": other.token(), **form}).status_code == 303


@pytest.mark.parametrize(
    ("changes", "before", "after"),
    [
        ({"url": NEW_URL}, OLD_URL, NEW_URL),
        ({"mode": "deliver"}, "Notifications only", "Events with their payloads"),
        ({"projects": None}, "main", "All granted projects"),
    ],
    ids=["url", "mode", "projects"],
)
def test_changed_callback_is_approved_only_after_another_look(
    world: World,
    agent: Caller,
    owner: Member,
    service: Caller,
    changes: Any,
    before: str,
    after: str,
) -> None:
    callback_id = registered(agent, url=OLD_URL, mode="notify", projects=["main"])
    browser, action = signed_in(world, owner), f"/callbacks/{callback_id}/approve"
    browser.get(f"/callbacks/{callback_id}")
    change_callback(agent, callback_id, **changes)
    browser.send(action, audit_reason="Ticket 7")
    assert read_status(service, callback_id) == "pending_approval"
    assert (browser.answer.status_code, browser.heading) == (409, CHANGED)
    assert before in browser.page.text
    assert after in browser.page.text
    assert browser.page.form(action)["audit_reason"] == "Ticket 7"
    assert browser.send(action).status_code == 303
    assert read_status(service, callback_id) == "active"


def test_callback_is_not_approved_for_a_project_that_was_granted_later(
    world: World, agent: Caller, owner: Member, service: Caller
) -> None:
    callback_id, browser = registered(agent), signed_in(world, owner)
    browser.get(f"/callbacks/{callback_id}")
    set_grants(world, agent, ["agent:*:callback", "agent:*:claim"])
    browser.send(f"/callbacks/{callback_id}/approve")
    assert read_status(service, callback_id) == "pending_approval"
    assert "billing" in browser.page.one("main").text


def test_path_that_changes_during_the_confirmation_is_not_approved(
    world: World, agent: Caller, owner: Member, service: Caller
) -> None:
    callback_id, browser = registered(agent, url=OLD_URL), signed_in(world, owner)
    world.pass_time(SUDO_SECONDS)
    agent, service = (
        world.narrowed(agent, verbs("main", "callback")),
        world.narrowed(service, ALL_TENANT),
    )
    browser.get(f"/callbacks/{callback_id}")
    browser.send(f"/callbacks/{callback_id}/approve", audit_reason="Ticket 7")
    browser.follow()
    change_callback(agent, callback_id, url=NEW_URL)
    reauthenticate(browser, owner)
    assert read_status(service, callback_id) == "pending_approval"
    assert browser.heading == CHANGED
    assert NEW_URL in browser.page.text


def test_change_is_shown_before_the_confirmation(
    world: World, agent: Caller, owner: Member
) -> None:
    callback_id, browser = registered(agent), signed_in(world, owner)
    browser.get(f"/callbacks/{callback_id}")
    change_callback(agent, callback_id, mode="notify")
    world.pass_time(SUDO_SECONDS)
    browser.send(f"/callbacks/{callback_id}/approve")
    assert browser.heading == CHANGED


def test_callback_that_changes_during_its_check_is_not_approved(
    world: World, agent: Caller, owner: Member, service: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    callback_id, browser = registered(agent, mode="notify"), signed_in(world, owner)
    browser.get(f"/callbacks/{callback_id}")
    challenger = world.state.challenger

    def change_mode(*_: Any) -> None:
        monkeypatch.undo()
        with world.app.app_context():
            change_callback(agent, callback_id, mode="deliver")

    monkeypatch.setattr(challenger, "check_url", change_mode)
    assert browser.send(f"/callbacks/{callback_id}/approve").status_code == 409
    assert read_status(service, callback_id) == "pending_approval"


def test_approval_without_the_shown_values_is_refused(
    world: World, agent: Caller, owner: Member, service: Caller
) -> None:
    callback_id, browser = registered(agent), signed_in(world, owner)
    for shown in ({}, {"shown_values": "[1]"}, {"shown_values": '{"URL": 1}'}):
        form = {"csrf": browser.token(), **shown}
        assert browser.post(f"/callbacks/{callback_id}/approve", form).status_code == 409
    assert read_status(service, callback_id) == "pending_approval"


def test_changed_callback_can_still_be_rejected(
    world: World, agent: Caller, owner: Member, service: Caller
) -> None:
    callback_id, browser = registered(agent), signed_in(world, owner)
    browser.get(f"/callbacks/{callback_id}")
    form = browser.page.form(f"/callbacks/{callback_id}/approve")
    change_callback(agent, callback_id, url=NEW_URL)
    browser.post(f"/callbacks/{callback_id}/reject", form)
    assert read_status(service, callback_id) == "rejected"


@pytest.mark.parametrize("changes", [{"url": NEW_URL}, {"mode": "notify"}, {"projects": ["main"]}])
def test_api_approves_only_the_expected_callback(
    agent: Caller, service: Caller, changes: dict[str, Any]
) -> None:
    callback_id = registered(agent, url=OLD_URL)
    path = f"admin/callbacks/{callback_id}"
    expected = {name: service.get(path).json[name] for name in ("url", "mode", "projects")}
    change_callback(agent, callback_id, **changes)
    refused = service.post(f"{path}/approve", {"reason": "agreed", "expected": expected})
    assert (refused.status_code, read_status(service, callback_id)) == (409, "pending_approval")
    assert next(iter(changes)) in refused.json["detail"]
    approved = service.post(f"{path}/approve", {"reason": "agreed", "expected": expected | changes})
    assert approved.json["status"] == "active"


def preview_scopes(browser: Browser, agent: Caller, grant: list[str], previous: list[str]) -> str:
    form = {"csrf": browser.token(), "client": agent.id, "grant": grant, "previous_grant": previous}
    browser.post("/scopes/preview", form)
    return browser.page.one("main").text


def test_scope_preview_says_where_payloads_start_and_stop_going(
    world: World, agent: Caller, owner: Member, service: Caller
) -> None:
    decided(service, registered(agent, url=OLD_URL), "approve")
    browser = signed_in(world, owner)
    text = preview_scopes(browser, agent, ["agent:*:callback", "agent:billing:claim"], [])
    assert "hooks.example.com will also get the events of billing, with their payloads" in text
    text = preview_scopes(browser, agent, [], ["agent:main:callback"])
    assert "hooks.example.com will no longer get the events of main" in text


def test_scope_is_not_granted_if_a_callback_was_approved_since_the_preview(
    world: World, agent: Caller, owner: Member, service: Caller
) -> None:
    browser = signed_in(world, owner)
    set_grants(world, agent, ["agent:*:callback", "agent:main:claim"])
    preview_scopes(browser, agent, ["agent:billing:claim"], [])
    decided(service, registered(world.narrowed(agent, ["agent:main:callback"])), "approve")
    assert browser.send("/scopes/apply", audit_reason="Billing").status_code == 409
    assert "will also get the events of billing" in browser.page.text
    assert "agent:billing:claim" not in service.get(f"admin/agents/{agent.id}/grants").text


def test_bulk_cancel_uses_the_filter_on_the_screen(
    world: World, browser: Browser, alice: Caller, bob: Caller
) -> None:
    for type_ in ("keep", "spam", "spam"):
        bob.publish(alice, type=type_)
    *_, form = (
        f for f in list_forms(browser, "/events/cancel?recipient=alice") if "cancel" in f.rule
    )
    assert "type" in form.list_text_fields()
    browser.post(form.action, form.read() | {"type": "spam", "audit_reason": "Obsolete"})
    assert ("events.cancel", "done") not in actions(world)
    assert (browser.answer.status_code, browser.page.one("main").buttons()[-1]) == (
        409,
        "Cancel 2 events",
    )
    assert browser.page.form("/events/cancel")["audit_reason"] == "Obsolete"
    browser.submit("/events/cancel")
    assert "Recipient alice, Type spam" in browser.page.text
    run_bulk_jobs(world)
    assert [event["type"] for event in alice.claim(limit=9)] == ["keep"]


def test_device_gets_the_scopes_that_were_chosen_before_the_confirmation(
    world: World, browser: Browser, member: Member
) -> None:
    agent = world.agent("acme", "dock", verbs("main", "read", "publish"))
    world.pass_time(SUDO_SECONDS - 60)
    started = device(world, agent.id)
    submit_code(browser, started.user_code)
    world.pass_time(120)
    browser.send("/device/approve", same="yes", scope="agent:main:read")
    browser.follow()
    assert "agent:main:read" in browser.page.one("dl", id="action").text
    assert not find_marker(world.state.database, started.user_code)
    reauthenticate(browser, member)
    browser.get("/audit")
    assert "shed at 192.0.2.1: agent:main:read" in browser.page.text
    assert "agent:main:read agent:main:publish" not in browser.page.text


def test_narrowed_login_does_not_start_to_follow_the_agent(
    world: World, agent: Caller, owner: Member, service: Caller
) -> None:
    browser = submit_code(signed_in(world, owner), device(world, agent.id).user_code)
    set_grants(world, agent, ["agent:main:read"])
    assert browser.send("/device/approve", same="yes", scope="agent:main:read").status_code == 409
    assert ("device.approve", "done") not in actions(world)


def test_client_keeps_the_scopes_that_were_chosen_before_the_confirmation(
    world: World, browser: Browser, member: Member
) -> None:
    agent = world.agent("acme", "laptop", verbs("main", "read", "publish"))
    client = McpClient(browser, register(world))
    client.authorize()
    submit(browser, agent=agent.id)
    world.pass_time(SUDO_SECONDS)
    submit(browser, decision="approve", scope="agent:main:read")
    reauthenticate(browser, member)
    code = read_redirect(submit(browser, decision="approve"))["code"]
    assert client.redeem(code).json["scope"] == "agent:main:read"


@pytest.mark.parametrize("step", ["invitation", "recovery", "enable"])
def test_access_is_not_given_to_a_member_who_became_an_admin(
    world: World, browser: Browser, step: str
) -> None:
    colleague = make_member(world, email="new@example.com")
    other, page = (
        signed_in(world, role=Role.TENANT_ADMIN, email="b@example.com"),
        f"/members/{colleague.public_id}",
    )
    if step != "invitation":
        signed_in(world, colleague)
    if step == "enable":
        other.post(f"{page}/disable", {"csrf": other.token()})
    browser.get(page)
    other.post(f"{page}/role", other.open_form(page) | {"role": "tenant_admin"})
    before = actions(world)
    assert browser.send(f"{page}/{step}").status_code == 409
    assert "Tenant admin" in browser.page.one("main").text
    assert actions(world) == before


def test_secret_is_not_created_for_a_service_that_gained_scopes(
    world: World, owner: Member, service: Caller
) -> None:
    other, browser = world.service("shop", "erp", ["agent:main:publish"]), signed_in(world, owner)
    browser.get(f"/services/{other.id}")
    set_grants(world, other, ["agent:*:publish"])
    assert browser.send(f"/services/{other.id}/credentials").status_code == 409


def test_service_that_was_enabled_again_is_not_removed(
    world: World, owner: Member, service: Caller
) -> None:
    other, browser = world.service("shop", "erp", ["agent:main:publish"]), signed_in(world, owner)
    service.post(f"admin/services/{other.id}/disable")
    browser.get(f"/services/{other.id}")
    assert service.post(f"admin/services/{other.id}/enable").status_code == 200
    assert browser.send(f"/services/{other.id}/remove").status_code == 409


def test_agent_is_not_removed_with_work_that_the_page_did_not_show(
    browser: Browser, alice: Caller, bob: Caller
) -> None:
    action = f"/inboxes/{alice.id}/remove"
    bob.publish(alice)
    browser.get(action)
    bob.publish(alice)
    assert browser.send(action, typed="alice").status_code == 409
    bob.publish(alice)  # A busy agent can still be removed.
    assert browser.send(action).status_code == 303


def test_changed_schedule_and_source_are_not_deleted(
    world: World, browser: Browser, alice: Caller
) -> None:
    schedule, source = make_schedule(alice, alice), make_source(world, alice)
    other = signed_in(world, role=Role.TENANT_ADMIN, email="b@example.com")
    browser.get(f"/schedules/{schedule}")
    assert (
        alice.call("PATCH", f"schedules/{schedule}", json={"cron": "5 4 * * *"}).status_code == 200
    )
    assert browser.send(f"/schedules/{schedule}/delete").status_code == 409
    browser.get(f"/sources/{source}/delete")
    other.get(f"/sources/{source}/edit")
    other.send(f"/sources/{source}/edit", name="production")
    assert browser.send(f"/sources/{source}/delete").status_code == 409
    assert browser.page.one("main").all("button")[-1].attributes["class"] == "danger solid"


def test_stale_demotion_does_not_raise_a_role(world: World, browser: Browser) -> None:
    colleague = make_member(world, role=Role.TENANT_ADMIN, email="new@example.com")
    other = signed_in(world, role=Role.TENANT_ADMIN, email="b@example.com")
    page = f"/members/{colleague.public_id}"
    browser.get(page)
    other.get(page)
    other.send(f"{page}/role", role="reviewer")
    assert browser.send(f"{page}/role", role="operator").status_code == 409
    assert "Before Tenant admin Now Reviewer" in browser.page.text
    assert "New role Operator" in browser.page.text
    assert browser.send(f"{page}/role").status_code == 303


@pytest.mark.parametrize("action", ["/quarantine/discard", "/quarantine/redrive"])
def test_selected_event_that_failed_again_is_counted_again(
    world: World, browser: Browser, alice: Caller, bob: Caller, action: str
) -> None:
    (event_id,), other = quarantine_events(alice, bob, "x"), signed_in(world, email="b@example.com")
    browser.get(f"{action}?event={event_id}")
    world.pass_time(1)
    other.get(f"/quarantine/redrive?event={event_id}")
    other.send("/quarantine/redrive", audit_reason="Fixed", rollout="now")
    run_bulk_jobs(world)
    settle_next(alice, "reject", reason="Another cause")
    browser.submit(action, audit_reason="Obsolete", typed="1")
    assert "The matching events changed" in browser.page.text
    assert "/jobs/" in browser.send(action, typed="1").location


@pytest.mark.parametrize("change", [{"payload": {"pin": "hush"}}, {"ordering_key": "hush"}])
def test_schedule_with_a_replaced_event_is_not_resumed(
    browser: Browser, alice: Caller, change: dict[str, Any]
) -> None:
    path = f"schedules/{make_schedule(alice, alice)}"
    browser.get(f"/{path}")
    browser.submit(f"/{path}/pause")
    event = {"recipients": [alice.id], "project": "main", "type": "report.due", "payload": {}}
    assert alice.call("PATCH", path, json={"event": event | change}).status_code == 200
    assert browser.send(f"/{path}/resume").status_code == 409
    assert "hush" not in browser.answer.text
    assert browser.send(f"/{path}/resume").status_code == 303


@pytest.mark.parametrize("is_recipient_first", [False, True])
def test_source_sends_a_recipient_only_the_types_that_were_shown(
    world: World, browser: Browser, alice: Caller, bob: Caller, *, is_recipient_first: bool
) -> None:
    path = f"/sources/{make_source(world, alice, types=['github.push'])}/edit"
    other = signed_in(world, role=Role.TENANT_ADMIN, email="b@example.com")
    edits = [{"types": "github.*"}, {"recipients": "alice\nbob"}]
    theirs, mine = reversed(edits) if is_recipient_first else edits
    browser.get(path)
    other.get(path)
    assert other.send(path, **theirs).status_code == 303
    assert browser.send(path, **mine).status_code == 409
    assert "Someone else changed this setting" in browser.page.text
    assert (theirs | mine).items() <= browser.page.form(path).items()
    assert browser.send(path).status_code == 303


def test_agent_is_not_removed_with_senders_that_the_page_did_not_name(
    world: World, browser: Browser, alice: Caller, bob: Caller
) -> None:
    action = f"/inboxes/{alice.id}/remove"
    browser.get(action)
    make_schedule(bob, alice)
    assert browser.send(action, typed="alice").status_code == 409
    assert "Schedules Before None Now report" in browser.page.text
    make_source(world, alice)
    assert browser.send(action).status_code == 409
    assert "Sources Before None Now hub" in browser.page.text
    assert browser.send(action).status_code == 303


def test_erasure_says_that_it_cancels_unfinished_copies(
    browser: Browser, alice: Caller, bob: Caller
) -> None:
    (event,) = bob.publish(alice)
    settle_next(alice, "ack")
    browser.get(f"/events/{event['event_id']}/erase")
    assert "Copies that have not finished are cancelled" in browser.page.text


def test_payload_that_was_edited_after_the_preview_is_previewed_again(
    browser: Browser, alice: Caller, bob: Caller
) -> None:
    path = f"/events/{quarantine_events(alice, bob, 'x')[0]}/amend"
    browser.post(path, {"csrf": browser.token(), "step": "check", "payload": '{"n": 2}'})
    assert browser.send(path, step="go", payload='{"n": 999}').status_code == 409
    assert alice.claim() == []
    assert browser.page.form(path)["payload"] == '{"n": 999}'
    assert '"n": 999' in browser.page.one("li", **{"class": "added"}).text
    assert browser.send(path, step="go").status_code == 303
    assert alice.claim()[0]["payload"] == {"n": 999}


@pytest.mark.parametrize(
    ("tab", "step"),
    [("credentials", "credentials/secret"), ("connect", "connect"), ("grants", "enable")],
)
def test_access_is_not_given_to_an_agent_that_gained_scopes(
    world: World, agent: Caller, owner: Member, service: Caller, tab: str, step: str
) -> None:
    browser, page = signed_in(world, owner), f"/inboxes/{agent.id}"
    if step == "enable":
        service.post(f"admin/agents/{agent.id}/disable")
    browser.get(f"{page}/{tab}")
    set_grants(world, agent, ["agent:*:publish"])
    assert browser.send(f"{page}/{step}").status_code == 409
    assert "agent:*:publish" in browser.page.text
    assert browser.send(f"{page}/{step}").status_code == 303
