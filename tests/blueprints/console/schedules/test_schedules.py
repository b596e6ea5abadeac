"""Test the pages that create, show, pause, resume and delete schedules."""

from __future__ import annotations

import pytest

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.ids import Prefix, decode_id
from restante.members.accounts import change_role, deactivate_member
from restante.models.members import Role
from restante.permissions.roles import PermissionDenied
from restante.reporting.alerts.rules import MAX_ITEMS
from restante.schedules.manage import (
    delete_schedule,
    pause_schedule,
    resume_schedule,
    update_schedule,
)
from tests.blueprints.console.support.browser import audit_entries, make_member, signed_in
from tests.blueprints.console.support.pages import alert_titles
from tests.blueprints.console.support.payloads import IBAN, set_redacted_paths
from tests.blueprints.console.support.publishing import (
    make_schedule,
    make_source,
    publish_due_occurrences,
)
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick

NEW = "/schedules/new"
FORM = {
    "recipient": "alice",
    "project": "",
    "name": "Report",
    "cron": "* * * * *",
    "payload": "Hi",
}


def test_pages_explain_the_expression_and_list_local_times(
    world: World, alice: Caller, ci: Caller
) -> None:
    browser = signed_in(world)
    assert "No schedules yet" in browser.get("/schedules").text
    schedule_id = make_schedule(ci, alice, name="<b>report</b>")
    browser.get("/schedules")
    row = browser.page.one("tbody")
    assert schedule_id in row.text
    assert "At 09:00 on Monday through Friday Europe/Berlin active" in row.text
    assert row.one("a", href=f"/services/{ci.id}").text == "ci"
    browser.get(f"/search?q={schedule_id}")
    browser.follow()
    assert browser.heading == "<b>report</b> active"
    times = [cell.text for cell in browser.page.one("tbody").all("th")]
    assert {text[:3] for text in times} == {"Mon", "Tue", "Wed", "Thu", "Fri"}
    assert all(", 09:00 CE" in text for text in times)


def test_admin_pauses_resumes_and_deletes(world: World, alice: Caller, bob: Caller) -> None:
    schedule_id = make_schedule(bob, alice)
    browser, path = signed_in(world, role=Role.TENANT_ADMIN), f"/schedules/{schedule_id}"
    browser.get(path)
    for verb, state in (("pause", "paused"), ("resume", "active")):
        browser.send(f"{path}/{verb}")
        browser.follow()
        assert browser.heading == f"report {state}"
        assert bob.get(f"schedules/{schedule_id}").json["paused"] is (verb == "pause")
    browser.send(f"{path}/delete")
    assert "No schedules yet" in browser.follow().text
    entries = [(entry.action, entry.actor_kind) for entry in audit_entries(world)[-3:]]
    assert entries == [(f"schedule.{verb}", "member") for verb in ("pause", "resume", "delete")]


def test_operator_cannot_change_a_schedule(world: World, alice: Caller, bob: Caller) -> None:
    schedule_id = make_schedule(bob, alice)
    browser = signed_in(world)
    browser.get(f"/schedules/{schedule_id}")
    assert not browser.page.one("div", id="actions").all("form")
    operator = AdminCaller(world.tenants["acme"], IN_PROCESS, role=Role.OPERATOR)
    raw_id = decode_id(Prefix.SCHEDULE, schedule_id)
    for change in (pause_schedule, resume_schedule, update_schedule, delete_schedule):
        with pytest.raises(PermissionDenied):
            world.state.database.run(lambda s, c=change: c(s, operator, IN_PROCESS, raw_id))


@pytest.mark.parametrize("role", [Role.OPERATOR, Role.TENANT_ADMIN])
def test_payload_is_shown_on_request_redacted_and_audited(
    world: World, alice: Caller, bob: Caller, role: Role
) -> None:
    set_redacted_paths(world, "/iban")
    schedule_id = make_schedule(bob, alice, {"payload": {"iban": IBAN, "team": "billing"}})
    browser, path = signed_in(world, role=role), f"/schedules/{schedule_id}"
    assert "billing" not in browser.get(path).text
    browser.send(f"{path}#payload")
    assert '"team": "billing"' in browser.page.text
    assert (IBAN in browser.answer.text) is (role is Role.TENANT_ADMIN)
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.target) == ("payload.read", schedule_id)


def test_only_a_schedule_that_paused_itself_is_an_alert(
    world: World, alice: Caller, bob: Caller
) -> None:
    broken, by_hand = (make_schedule(bob, alice, name=name, cron="* * * * *") for name in "ab")
    bob.call("PATCH", f"schedules/{by_hand}", json={"paused": True})
    admin_service = world.service("acme", "boss", ["tenant:grants:write"])
    admin_service.call("PUT", f"admin/agents/{alice.id}/grants", json={"grants": []})
    world.pass_time(61)
    publish_due_occurrences(world)
    reason = bob.get(f"schedules/{broken}").json["paused_reason"]
    browser = signed_in(world)
    browser.get("/overview")
    assert alert_titles(browser) == ["Schedule “a” paused itself"]
    for path in ("/overview", "/schedules", f"/schedules/{broken}"):
        browser.get(path)
        assert reason[:100] in browser.page.text


def test_one_clients_paused_schedules_do_not_hide_those_of_another(
    world: World, alice: Caller, bob: Caller, ci: Caller
) -> None:
    for number in range(MAX_ITEMS):
        make_schedule(bob, alice, name=f"noise-{number}", cron="* * * * *")
    make_schedule(ci, alice, name="payroll", cron="* * * * *")
    admin_service = world.service("acme", "boss", ["tenant:grants:write"])
    admin_service.call("PUT", f"admin/agents/{alice.id}/grants", json={"grants": []})
    world.pass_time(61)
    publish_due_occurrences(world)
    assert "payroll" in signed_in(world).get("/overview").text


def test_admin_changes_the_time(world: World, alice: Caller, bob: Caller) -> None:
    path = f"/schedules/{make_schedule(bob, alice)}"
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get(path)
    assert browser.send(f"{path}/time", cron="@daily").status_code == 422
    assert "Write '0 0 * * *' instead" in browser.page.text
    bob.call("PATCH", path[1:], json={"cron": "0 8 * * *"})
    assert browser.send(f"{path}/time", cron="0 10 * * SAT-SUN").status_code == 409
    browser.send(f"{path}/time")
    browser.follow()
    assert "At 10:00 on Saturday" in browser.page.text
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.actor_kind) == ("schedule.update", "member")


@pytest.mark.parametrize(
    ("text", "event_type", "payload"),
    [('Say "hi"', "schedule.message", {"text": 'Say "hi"'}), ('{"type": "a"}', "a", {"type": "a"})],
)
def test_admin_creates_a_schedule_that_publishes(
    world: World, alice: Caller, text: str, event_type: str, payload: dict[str, str]
) -> None:
    assert signed_in(world, email="other@example.com").get(NEW).status_code == 403
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    assert NEW in browser.get("/schedules").text
    browser.get(NEW)
    form = browser.page.form(NEW) | FORM | {"payload": text}
    assert browser.post(NEW, form).location == browser.post(NEW, form).location
    browser.follow()
    assert browser.heading == "Report active"
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.actor_kind) == ("schedule.create", "member")
    world.pass_time(60)
    publish_due_occurrences(world)
    (event,) = alice.claim()
    assert (event["type"], event["payload"]) == (event_type, payload)


@pytest.mark.usefixtures("alice")
def test_new_schedule_shows_errors_at_their_fields(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get(NEW)
    browser.send(NEW, **FORM | {"name": "taken", "timezone": "Asia/Calcutta"})
    mistakes = {
        "recipient": ["", "nobody"],
        "project": ["nowhere"],
        "name": ["", "taken", "a" * 191],
        "cron": ["", "daily at 9", "0 0 30 2 *"],
        "timezone": ["", "Mars"],
        "payload": [" ", "{a", '{"type": 1}', '{"type": ""}', '{"type": "restante.report"}'],
    }
    for field, values in mistakes.items():
        for value in values:
            browser.get(NEW)
            assert browser.send(NEW, **FORM | {field: value}).status_code == 422, value
            assert browser.page.one("p", id=f"error-{field}").text


@pytest.mark.parametrize("is_disabled", [True, False])
def test_schedule_pauses_when_its_member_loses_access(
    world: World, alice: Caller, *, is_disabled: bool
) -> None:
    member = make_member(world, role=Role.TENANT_ADMIN, email="leaver@example.com")
    browser = signed_in(world, member)
    browser.get(NEW)
    path = browser.send(NEW, **FORM).location
    if is_disabled:
        world.state.database.run(lambda s: deactivate_member(s, member.tenant_id, member.id))
    else:
        world.state.database.run(lambda s: change_role(s, member, Role.OPERATOR))
    world.pass_time(60)
    publish_due_occurrences(world)
    assert "no longer an admin" in signed_in(world).get(path).text
    assert not alice.claim()


def test_new_schedule_needs_a_recipient_that_can_claim(world: World) -> None:
    world.agent("acme", "reader", ["agent:main:read"])
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get(NEW)
    assert browser.send(NEW, **FORM | {"recipient": "reader"}).status_code == 422
    assert "cannot claim events" in browser.page.one("p", id="error-recipient").text


def test_paused_schedule_shows_the_times_at_which_it_would_publish(
    world: World, alice: Caller, bob: Caller
) -> None:
    path = f"/schedules/{make_schedule(bob, alice)}"
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get(path)
    browser.submit(f"{path}/pause")
    browser.submit(f"{path}/time", cron="30 7 * * *")
    section = browser.page.one("section", id="occurrences")
    assert section.text.count(", 07:30 CE") == 5
    assert "paused" in section.text


def test_removal_of_an_agent_names_and_pauses_its_schedules(
    world: World, alice: Caller, bob: Caller, ci: Caller
) -> None:
    to_alice, by_alice = (
        make_schedule(ci, alice, name="To", cron="* * * * *"),
        make_schedule(alice, bob, name="By"),
    )
    unrelated, source_id = make_schedule(ci, bob, name="Other"), make_source(world, alice)
    browser, path = signed_in(world, role=Role.TENANT_ADMIN), f"/inboxes/{alice.id}/remove"
    page = browser.get(path).text
    listed = [id_ in page for id_ in (to_alice, by_alice, source_id, unrelated)]
    assert listed == [True, True, True, False]
    browser.submit(path, typed="alice", audit_reason="Retired")
    assert ci.get(f"schedules/{unrelated}").json["paused"] is False
    assert ci.get(f"schedules/{to_alice}").json["paused"] is True
    browser.get(f"/schedules/{to_alice}")
    for _ in range(2):
        notice = browser.page.one("div", id="notices").text
        assert "alice" in notice
        assert "create a new one" in notice
        assert alice.id not in notice
        browser.submit(f"/schedules/{to_alice}/resume")
        world.pass_time(61)
        publish_due_occurrences(world)
        browser.get(f"/schedules/{to_alice}")
