"""Test the overview's alert for logins that end soon or have ended."""

from __future__ import annotations

from functools import partial

import pytest
from sqlalchemy import update

from restante.accounts.credentials import mark_revoked
from restante.audit.entries import IN_PROCESS
from restante.auth.oauth.refresh_tokens import set_lost_at
from restante.ids import Prefix, encode_id
from restante.member_notifications.items import list_alert_items
from restante.models.accounts import Client
from restante.models.auth import Audience, Credential
from restante.models.members import Role
from restante.operations.restore import end_logins, record_restore
from restante.storage.clock import database_now
from tests.blueprints.console.support.browser import make_member, signed_in
from tests.blueprints.console.support.logins import add_login
from tests.blueprints.console.support.pages import alert_titles, list_alerts
from tests.support.world import Caller, World, verbs

ALERT = "A login of alice ends within 7 days"
ENDED = "A login of alice has ended"
RESTORED = "It ended because the database was restored."
THEFT = "someone may have used a copy"


def restore(world: World) -> None:
    world.state.database.run(partial(record_restore, after=b"", audit=IN_PROCESS))
    end_logins(world.state.database)


@pytest.mark.parametrize(("audience", "idle_days"), [(Audience.API, 60), (Audience.MCP, 6)])
def test_admin_extends_a_login_from_its_alert(
    world: World, alice: Caller, audience: Audience, idle_days: int
) -> None:
    login_id = encode_id(Prefix.KEY, add_login(world, alice, 84, idle_days, audience=audience))
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get("/overview")
    assert alert_titles(browser) == [ALERT]
    assert "on <b>laptop" in browser.page.text
    browser.submit(f"/inboxes/{alice.id}/credentials/{login_id}/extend")
    assert list_alerts(world) == []
    world.pass_time(84 * 86_400)
    assert list_alerts(world) == ([ALERT] if audience is Audience.API else [])


def test_distant_abandoned_and_foreign_logins_have_no_alert(world: World, alice: Caller) -> None:
    add_login(world, alice, 82, 60, host="distant")
    add_login(world, alice, 84, 8, audience=Audience.MCP)
    world.tenant("globex", "main")
    add_login(world, world.agent("globex", "other", verbs("main", "read")), 84, 0, tenant="globex")
    assert list_alerts(world) == []


@pytest.mark.usefixtures("database")
def test_only_a_new_login_of_the_same_device_replaces_one(
    world: World, alice: Caller, bob: Caller
) -> None:
    add_login(world, alice, 84, 1)
    add_login(world, alice, 2, 0)  # The old login was used after this one began.
    add_login(world, alice, 0, 0, host="desktop")
    add_login(world, bob, 0, 0)
    assert list_alerts(world) == [ALERT]
    add_login(world, alice, 0, 0)
    assert list_alerts(world) == []


def test_revoked_logins_and_inactive_agents_have_no_alert(
    world: World, alice: Caller, bob: Caller
) -> None:
    is_login = Credential.credential_id == add_login(world, bob, 84, 0)
    add_login(world, alice, 84, 0)
    assert list_alerts(world) == ["2 logins end within 7 days"]
    world.state.database.run(lambda s: mark_revoked(s, is_login, database_now(s)))
    assert list_alerts(world) == [ALERT]
    world.state.database.run(lambda s: s.execute(update(Client).values(status="disabled")))
    assert list_alerts(world) == []


@pytest.mark.usefixtures("database")
@pytest.mark.parametrize("is_restored", [False, True])
def test_ended_login_is_listed_until_it_is_replaced_or_dismissed(
    world: World, alice: Caller, *, is_restored: bool
) -> None:
    age_days = 5 if is_restored else 91
    add_login(world, alice, age_days, 2)
    login_id = encode_id(Prefix.KEY, add_login(world, alice, age_days, 2, host="desktop"))
    if is_restored:
        restore(world)
    assert list_alerts(world) == [ENDED, ENDED]
    add_login(world, alice, 0, 0)
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get("/overview")
    assert alert_titles(browser) == [ENDED]
    assert "Run restante-agent login on desktop." in browser.page.text
    browser.submit(f"/inboxes/{alice.id}/credentials/{login_id}/revoke", dismiss="1")
    assert (browser.heading, alert_titles(browser)) == ("Overview", [])


@pytest.mark.usefixtures("database")
def test_restore_is_the_reason_for_the_logins_that_it_ends(world: World, alice: Caller) -> None:
    add_login(world, alice, 5, 2)
    for _ in range(2):  # A later restore does not change the reason.
        restore(world)
        world.pass_time(60)
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    for path in ("/overview", f"/inboxes/{alice.id}"):
        browser.get(path)
        assert RESTORED in browser.page.text
        assert THEFT not in browser.page.text
    member = make_member(world, role=Role.TENANT_ADMIN, email="notified@example.com")
    (item,) = world.state.database.run(partial(list_alert_items, member=member))
    assert item.label.startswith("Login ended by a restore of the database")


@pytest.mark.usefixtures("database")
@pytest.mark.parametrize("is_stolen", [False, True])
def test_login_that_ended_before_a_restore_keeps_its_reason(
    world: World, alice: Caller, *, is_stolen: bool
) -> None:
    login_id = add_login(world, alice, 5 if is_stolen else 91, 2)
    if is_stolen:
        world.state.database.run(lambda s: set_lost_at(s, login_id, database_now(s)))
    world.pass_time(60)
    restore(world)
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get("/overview")
    assert alert_titles(browser) == [ENDED]
    assert (RESTORED in browser.page.text, THEFT in browser.page.text) == (False, is_stolen)


def test_expired_login_cannot_be_extended(world: World, alice: Caller) -> None:
    login_id = encode_id(Prefix.KEY, add_login(world, alice, 91, 2))
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get("/overview")
    path = f"/inboxes/{alice.id}/credentials/{login_id}/extend"
    assert browser.post(path, {"csrf": browser.token()}).status_code == 409
    assert "Only a login that has not ended" in browser.page.text
