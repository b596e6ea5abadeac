"""Erase data, cancel events in bulk and read kept payloads in the console."""

from __future__ import annotations

from restante.models.members import Role
from tests.blueprints.console.support.browser import actions, add_colleague, signed_in
from tests.blueprints.support.administration import administrator, run_bulk_jobs, step
from tests.blueprints.support.erasure import MARKER, fill_every_column
from tests.blueprints.support.events import settle
from tests.blueprints.support.resources import expire_by_retention
from tests.support.databases.markers import dump_tables, find_marker
from tests.support.jobs import make_job
from tests.support.world import Caller, World


def test_erasing_an_event_needs_a_tenant_admin_with_a_recent_sign_in(
    world: World, alice: Caller, bob: Caller
) -> None:
    path = f"/events/{bob.publish(alice, payload={'text': MARKER})[0]['event_id']}"
    member = signed_in(world)
    assert "Erase…" not in member.get(path).text
    assert (
        member.post(f"{path}/erase", {"csrf": member.token(), "audit_reason": "x"}).status_code
        == 403
    )
    stale = signed_in(world, role=Role.TENANT_ADMIN, email="stale@example.com")
    world.pass_time(20 * 60)
    sent = stale.post(f"{path}/erase", {"csrf": stale.token(), "audit_reason": "x"})
    assert sent.headers["Location"].startswith("/sign-in/again")
    assert find_marker(world.state.database, MARKER)

    admin = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    assert "Erase…" in admin.get(path).text
    assert "The title, payload" in admin.get(f"{path}/erase").text
    assert admin.send(f"{path}/erase", audit_reason=" ").status_code == 422
    assert admin.send(f"{path}/erase", audit_reason="Request 4711").headers["Location"] == path
    assert "This event was erased." in admin.follow().text
    assert not find_marker(world.state.database, MARKER)


def test_erased_agent_leaves_pages_that_render_without_its_data(world: World) -> None:
    agent, _, service = fill_every_column(world, "acme", MARKER)
    path, admin = f"/inboxes/{agent.id}", signed_in(world, role=Role.TENANT_ADMIN)
    form = {"csrf": admin.token(), "audit_reason": "Request 4711", "typed": "agent"}
    reveal = {"csrf": form["csrf"], "of": "main", "shown": MARKER}
    assert MARKER in admin.post(f"{path}/memory", reveal).text
    assert admin.post(f"{path}/erase", form).status_code == 409
    step(service, agent, "remove")
    assert "Erase data…" in admin.get(path).text
    assert admin.post(f"{path}/erase", form | {"typed": "other"}).status_code == 422
    job_path = admin.post(f"{path}/erase", form).headers["Location"]
    assert "Events erased" in admin.follow().text
    run_bulk_jobs(world)
    assert "Completed on" in admin.get(job_path).text

    assert not find_marker(world.state.database, MARKER)
    rows = dump_tables(world.state.database)
    events = rows["agent_inbox"] + rows["archived_event"] + rows["scheduled_event"]
    for page in (
        *(f"/events/evt_{row.event_id.hex()}" for row in events),
        *(f"/assignments/asg_{row.assignment_id.hex()}" for row in rows["assignment"]),
        *(f"{path}{tab}" for tab in ("", "/memory", "/callbacks", "/history")),
        *("/events", "/assignments", "/rooms", "/quarantine", "/jobs", "/audit"),
    ):
        assert admin.get(page).status_code == 200, page


def test_bulk_cancel_shows_a_preview_and_starts_one_job(
    world: World, alice: Caller, bob: Caller
) -> None:
    add_colleague(world)
    bob.publish(alice, bob)
    bob.publish(alice, delay_seconds=60)
    member = signed_in(world)
    assert "/events/cancel?recipient=alice" in member.get(f"/inboxes/{alice.id}").text
    assert (
        member.post("/events/cancel", {"csrf": member.token(), "audit_reason": "x"}).status_code
        == 422
    )
    assert "No project in this tenant" in member.get("/events/cancel?project=typo").text
    typo = {"csrf": member.token(), "audit_reason": "x", "sender": "typo"}
    assert member.post("/events/cancel", typo).status_code == 422
    member.get("/events/cancel?recipient=alice")
    assert "Cancel 2 events" in member.page.buttons()
    form = member.page.form("/events/cancel")
    assert member.post("/events/cancel", form).status_code == 422
    clicks = [member.post("/events/cancel", form | {"audit_reason": "Obsolete"}) for _ in range(2)]
    assert clicks[0].headers["Location"] == clicks[1].headers["Location"]
    run_bulk_jobs(world)
    assert "2 of 2" in member.follow().text
    assert (alice.claim(), len(bob.claim())) == ([], 1)


def test_kept_payload_is_shown_only_to_members_until_it_expires(
    world: World, alice: Caller, bob: Caller
) -> None:
    admin = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    admin.get("/projects/main")
    assert admin.send("/projects/main", keep_payload_seconds="-1").status_code == 422
    assert admin.send("/projects/main", keep_payload_seconds="60").status_code == 303
    service = administrator(world)
    assert service.get("admin/projects").json["projects"][0]["keep_payload_seconds"] == 60
    redaction = {"redacted_paths": "/card"}
    admin.get("/settings")
    assert admin.send("/settings", **redaction).status_code == 303
    events = [bob.publish(alice, payload={"text": MARKER, "card": "4111x"})[0] for _ in range(2)]
    settle(alice, alice.claim(limit=1)[0])
    assert alice.post("A/inbox/commit", {"through_cursor": 2}).status_code == 200
    assert MARKER not in alice.get("A/inbox").text
    expire_by_retention(world, alice)

    member = signed_in(world)
    form = {"csrf": member.token()}
    for event_id in (event["event_id"] for event in events):
        assert MARKER not in alice.get(f"A/inbox/{event_id}").text
        assert MARKER not in bob.get(f"events/{event_id}").text
        shown = member.post(f"/events/{event_id}/payload", form, follow_redirects=True).text
        assert (MARKER in shown, "4111x" in shown) == (True, False)
    assert actions(world).count(("payload.read", "done")) == 2
    world.pass_time(61)
    assert (
        MARKER not in member.post(f"/events/{event_id}/payload", form, follow_redirects=True).text
    )
    make_job("cleanup", world.state.database).run_once()
    assert not find_marker(world.state.database, MARKER)
