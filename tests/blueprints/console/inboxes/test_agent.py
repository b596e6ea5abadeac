"""Test the tabs of an agent's page, including credentials, memory and history."""

from __future__ import annotations

import json
from typing import Any

from joserfc.jwk import OKPKey
from sqlalchemy import insert

from restante.audit.chain import record_entry
from restante.audit.entries import IN_PROCESS, Action, AuditOutcome, NewAuditEntry
from restante.ids import Prefix, decode_id, new_id
from restante.models.members import Role
from restante.models.notifications import Node, OpenStream
from restante.storage.clock import database_now
from tests.blueprints.console.support.browser import Browser, actions, audit_entries, signed_in
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.support.callbacks import call_out_to, registered
from tests.support.world import Caller, World, unknown_id, verbs

TABS = (
    "in-flight",
    "streams",
    "grants",
    "credentials",
    "callbacks",
    "a2a",
    "settings",
    "connect",
    "memory",
    "history",
)


def open_tab(browser: Browser, agent: Caller, name: str) -> str:
    """Open a tab, check that it is marked as current, and return the page text."""
    assert browser.get(f"/inboxes/{agent.id}/{name}").status_code == 200
    tabs = browser.page.one("main").all("a")
    current = {a.attributes["href"] for a in tabs if a.attributes.get("aria-current") == "page"}
    assert current == {f"/inboxes/{agent.id}/{name}"}
    check_markup(browser.page)
    check_style_size(browser.page)
    return str(browser.page.text)


def test_in_flight_tab_shows_remaining_lease_time(
    world: World, admin: Browser, alice: Caller, bob: Caller
) -> None:
    for _ in range(2):
        bob.publish(alice)
    alice.claim(limit=1, consumer="laptop-a", lease_seconds=600)
    alice.claim(limit=1, lease_seconds=30)
    world.pass_time(27)
    text = open_tab(admin, alice, "in-flight")
    assert "laptop-a" in text
    assert "Unnamed consumer" in text
    assert "Lease expired" not in text
    leases = {
        int(item.attributes["data-duration"]): (
            int(item.attributes["data-remaining"]),
            item.attributes.get("class"),
        )
        for item in admin.page.all("time")
        if "data-remaining" in item.attributes
    }
    assert set(leases) == {600, 30}
    assert 565 <= leases[600][0] <= 573
    assert leases[600][1] is None
    assert leases[30][1] == "expiring"
    rings = [item.attributes for item in admin.page.all("animate")]
    assert {item["dur"] for item in rings} == {f"{left}s" for left, _ in leases.values()}
    steps = {item["dur"]: item["values"].split(";") for item in rings}
    assert all(some[-1] == "0 100" for some in steps.values())
    assert len(steps[f"{leases[600][0]}s"]) == 31
    assert len(steps[f"{leases[30][0]}s"]) <= leases[30][0] + 1
    world.pass_time(60)
    assert "Lease expired" in open_tab(admin, alice, "in-flight")


def test_streams_tab_excludes_dead_processes(world: World, admin: Browser, alice: Caller) -> None:
    def opened(session: Any) -> None:
        now, living, dead = database_now(session), new_id(), new_id()
        connection = session.connection()
        for item, seen_at in ((living, now), (dead, now.replace(year=2020))):
            connection.execute(insert(Node).values(node_id=item, seen_at=seen_at))
            connection.execute(
                insert(OpenStream).values(
                    stream_id=new_id(),
                    recipient_id=decode_id(Prefix.AGENT, alice.id),
                    node_id=item,
                    opened_at=now,
                )
            )

    world.state.database.run(opened)
    text = open_tab(admin, alice, "streams")
    assert len(admin.page.one("tbody").all("tr")) == 1
    assert "Server process" in text


def test_callbacks_tab_shows_only_this_agent(world: World, admin: Browser) -> None:
    agent = world.agent("acme", "hooked", verbs("main", "read", "callback"))
    other = world.agent("acme", "other", verbs("main", "read", "callback"))
    call_out_to(world)
    registered(agent, url="https://one.example.com/in")
    registered(other, url="https://other.example.com/in")
    text = open_tab(admin, agent, "callbacks")
    assert "one.example.com" in text
    assert "other.example.com" not in text
    (review,) = admin.page.one("div", id="callbacks").all("a", **{"class": "button"})
    assert review.text.startswith("Review one.example.com")


def test_new_secret_is_shown_once_and_authenticates(
    world: World, admin: Browser, alice: Caller
) -> None:
    base = f"/inboxes/{alice.id}/credentials"
    assert alice.secret not in open_tab(admin, alice, "credentials")
    response = admin.submit(f"{base}/secret")
    assert response.status_code == 200
    assert "no-store" in response.headers["Cache-Control"]
    variables = admin.page.one("pre").raw
    assert f"export RESTANTE_URL={world.state.settings.public_url}\n" in variables
    secret = variables.partition("RESTANTE_CLIENT_SECRET=")[2]
    later_pages = [admin.get(path).text for path in (base, f"/inboxes/{alice.id}/history")]
    assert all(secret not in text for text in later_pages)
    assert secret not in str(audit_entries(world))
    alice.secret = secret
    assert world.narrowed(alice, verbs("main", "read")).get("A/inbox").status_code == 200
    open_tab(admin, alice, "credentials")
    assert admin.send(f"{base}/secret").status_code == 409
    assert "no longer shown" not in admin.page.text
    assert "client secrets" in admin.page.one("div", role="alert").text
    assert admin.page.all("pre") == []


def test_public_key_is_registered_and_private_key_never_echoed(
    world: World, admin: Browser, alice: Caller
) -> None:
    base = f"/inboxes/{alice.id}/credentials"
    key = OKPKey.generate_key("Ed25519")
    open_tab(admin, alice, "credentials")
    response = admin.send(f"{base}/key", public_jwk=json.dumps(key.as_dict(private=False)))
    assert response.status_code == 303
    admin.get(response.headers["Location"])
    assert "Public key Ed25519" in admin.page.text
    private = key.as_dict(private=True)
    for wrong, expected in (
        ("", "The key is not a JSON object"),
        ("[1]", "The key is not a JSON object"),
        (json.dumps(private), "The key "),
        (json.dumps(key.as_dict(private=False)), "is already registered"),
        ("{" * 5000, "The key is not a JSON object"),
    ):
        open_tab(admin, alice, "credentials")
        assert admin.send(f"{base}/key", public_jwk=wrong).status_code == 422, wrong[:20]
        assert expected in admin.page.text
        assert str(private["d"]) not in admin.answer.text


def test_revoked_credential_no_longer_authenticates(
    world: World, admin: Browser, alice: Caller
) -> None:
    base = f"/inboxes/{alice.id}/credentials"
    open_tab(admin, alice, "credentials")
    (action,) = {
        item.attributes["action"]
        for item in admin.page.all("form")
        if item.attributes.get("action", "").endswith("/revoke")
    }
    assert admin.send(action).headers["Location"] == base
    assert actions(world)[-1] == ("credential.revoke", "done")
    assert "No active credentials" in open_tab(admin, alice, "credentials")
    assert alice.get("A/inbox").status_code == 401


def test_memory_lists_keys_and_shows_values_on_request(
    world: World, admin: Browser, alice: Caller
) -> None:
    for number in range(30):
        body = {"value": {"n": number, "secret": "plum"}}
        assert alice.call("PUT", f"A/memory/main/k{number:02}", json=body).status_code == 200
    alice.call("DELETE", "A/memory/main/k07")
    text = open_tab(admin, alice, "memory")
    assert "plum" not in admin.answer.text
    keys = []
    while True:
        keys += [item.text for item in admin.page.all("th", scope="row")]
        more = admin.page.all("a", rel="next")
        if not more:
            break
        assert admin.get(more[0].attributes["href"]).status_code == 200
    assert keys == ["k07", *(f"k{n:02}" for n in range(29, -1, -1) if n != 7)]
    assert "Deleted" in text
    before = len(audit_entries(world))
    admin.get(f"/inboxes/{alice.id}/memory?key=k03&project=main")
    assert [item.text for item in admin.page.all("th", scope="row")] == ["k03"]
    assert len(audit_entries(world)) == before
    admin.send(f"/inboxes/{alice.id}/memory#value")
    assert '"secret": "plum"' in admin.page.one("pre").raw
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.target) == ("payload.read", alice.id)
    assert entry.reason == "memory of main: key with SHA-256 75aa400b318df54b"
    for none in ({"of": "main", "shown": "k07"}, {"of": "main", "shown": "x"}, {"of": "x"}):
        form = {"csrf": admin.token(), **none}
        assert admin.post(f"/inboxes/{alice.id}/memory", form).status_code == 404, none
    assert admin.get(f"/inboxes/{alice.id}/memory?page=forged").status_code == 404
    admin.get(f"/inboxes/{alice.id}/memory?key=none")
    assert 'No memory entries with the key "none"' in admin.page.text


def test_history_tab_shows_action_and_actor(world: World, admin: Browser, alice: Caller) -> None:
    admin.get(f"/inboxes/{alice.id}")
    admin.send(f"/inboxes/{alice.id}/pause")
    open_tab(admin, alice, "history")
    first = admin.page.one("tbody").all("tr")[0].text
    assert first.startswith("agent.pause ops@example.com")


def test_history_shows_refused_outcome_on_small_screens(
    world: World, admin: Browser, alice: Caller
) -> None:
    refused = NewAuditEntry(
        world.tenants["acme"], IN_PROCESS, Action.AGENT_PAUSE, alice.id, AuditOutcome.REFUSED
    )
    world.state.database.run(lambda s: record_entry(s, refused))
    open_tab(admin, alice, "history")
    rows = [row.all("td") for row in admin.page.one("tbody").all("tr")]
    actual = [(row[2].text, "desktop" in row[2].attributes.get("class", "")) for row in rows]
    assert actual[:2] == [("refused", False), ("done", True)], (
        "desktop-only cells are hidden on small screens"
    )


def test_creating_credentials_requires_recent_authentication(
    world: World, admin: Browser, alice: Caller
) -> None:
    base = f"/inboxes/{alice.id}/credentials"
    token = admin.token()
    world.pass_time(601)
    open_tab(admin, alice, "credentials")
    assert {"Create client secret", "Revoke credential"} <= set(admin.page.buttons())
    assert admin.page.one("a", href=f"/sign-in/again?next={base}")
    assert admin.post(f"{base}/{unknown_id('key')}/revoke", {"csrf": token}).status_code == 404
    for act in ("secret", "key"):
        response = admin.post(f"{base}/{act}", {"csrf": token})
        assert response.headers["Location"].startswith("/sign-in/again"), act
    assert ("credential.create", "done") not in actions(world)[-3:]


def test_member_can_view_tabs_but_not_change_credentials(world: World, alice: Caller) -> None:
    browser = signed_in(world)
    for name in TABS:
        open_tab(browser, alice, name)
    open_tab(browser, alice, "credentials")
    assert "Only a tenant admin can create or revoke credentials." in browser.page.text
    targets = [form.attributes.get("action", "") for form in browser.page.all("form")]
    assert [target for target in targets if alice.id in target] == [f"/inboxes/{alice.id}/pause"]
    form = {"csrf": browser.token()}
    for act in ("secret", "key", f"{unknown_id('key')}/revoke"):
        response = browser.post(f"/inboxes/{alice.id}/credentials/{act}", form)
        assert response.status_code == 403, act
    platform = signed_in(world, tenant=None, role=Role.PLATFORM_ADMIN, email="p@example.com")
    for name in TABS:
        assert platform.get(f"/inboxes/{alice.id}/{name}").status_code == 403, name


def test_agents_of_other_tenants_return_404(world: World, admin: Browser, alice: Caller) -> None:
    alice.call("PUT", "A/memory/main/k", json={"value": 1})
    open_tab(admin, alice, "credentials")
    credential = admin.page.one("tbody").all("code")[0].text
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    form = {"csrf": rival.token(), "of": "main", "shown": "k", "public_jwk": "{}"}
    before = actions(world)
    for agent_id in (alice.id, unknown_id("agt"), "x"):
        for name in TABS:
            assert rival.get(f"/inboxes/{agent_id}/{name}").status_code == 404, name
        revoke = f"credentials/{credential}/revoke"
        for act in ("memory", "a2a/on", "a2a/off", "credentials/secret", "credentials/key", revoke):
            assert rival.post(f"/inboxes/{agent_id}/{act}", form).status_code == 404, act
    assert actions(world) == before
    bob = world.agent("acme", "bob", verbs("main"))
    admin.post(f"/inboxes/{bob.id}/credentials/{credential}/revoke", {"csrf": admin.token()})
    assert admin.answer.status_code == 404
