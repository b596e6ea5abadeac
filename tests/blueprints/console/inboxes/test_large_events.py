"""The largest webhook can be shown, redriven, sent again and archived, on every database."""

from __future__ import annotations

from base64 import b64encode

import pytest

from restante.ids import Prefix, decode_id
from restante.inbox.state import retention
from restante.sources.upload import MAX_BODY_BYTES
from tests.blueprints.console.support.browser import Browser, actions, signed_in
from tests.blueprints.console.support.publishing import deliver, make_source
from tests.blueprints.support.administration import run_bulk_jobs
from tests.blueprints.support.events import settle_next
from tests.support.world import Caller, World

pytestmark = [pytest.mark.all_databases, pytest.mark.usefixtures("database")]
BODY = b"\xff" * MAX_BODY_BYTES
"""Binary data makes the largest payload."""
PAYLOAD = {"base64": b64encode(BODY).decode()}


@pytest.fixture
def event_id(world: World, alice: Caller) -> str:
    return str(deliver(world, make_source(world, alice), BODY).json["event_ids"][0])


def test_event_is_shown_in_part_and_downloaded_whole(admin: Browser, event_id: str) -> None:
    path = f"/events/{event_id}"
    admin.get(path)
    admin.send(f"{path}/payload#payload")
    assert len(admin.follow().data) < 1024 * 1024
    assert admin.post(f"{path}/raw", {"csrf": admin.token()}).json == PAYLOAD


def test_event_is_redriven_but_not_edited(
    world: World, admin: Browser, alice: Caller, event_id: str
) -> None:
    settle_next(alice, "reject", reason="Try again.")
    admin.get(f"/events/{event_id}")
    assert not [button for button in admin.page.buttons() if button.startswith("Amend")]
    response = admin.post(f"/events/{event_id}/amend", {"csrf": admin.token()})
    assert (response.status_code, "too large to edit" in response.text) == (409, True)
    admin.get(f"/quarantine/redrive?event={event_id}")
    admin.send("/quarantine/redrive", audit_reason="Fixed")
    run_bulk_jobs(world)
    assert [event["payload"] for event in alice.claim()] == [PAYLOAD]


@pytest.mark.parametrize("delay", ["", "60"])
def test_event_is_sent_again_unchanged(
    world: World, admin: Browser, alice: Caller, event_id: str, delay: str
) -> None:
    settle_next(alice, "reject", reason="Try again.")
    admin.post(f"/events/{event_id}/again", {"csrf": admin.token()})
    admin.follow()
    assert "too large to edit" in admin.page.text
    form = admin.page.form("/events/new") | {"project": "main", "delay_seconds": delay}
    assert admin.post("/events/new", form).status_code == 303
    assert ("event.send", "done") in actions(world)
    world.pass_time(61)
    (copy,) = alice.claim()
    assert (copy["payload"], copy["event_id"] != event_id) == (PAYLOAD, True)


def test_event_that_nobody_handled_is_archived_whole(
    world: World, alice: Caller, event_id: str
) -> None:
    world.pass_time(31 * 86_400)
    inbox, run = decode_id(Prefix.AGENT, alice.id) or b"", world.state.database.run
    run(lambda session: retention.advance_oldest_cursor(session, inbox))
    assert run(lambda session: retention.archive(session, inbox)) == 1
    member = signed_in(world, email="later@example.com")
    assert member.post(f"/events/{event_id}/raw", {"csrf": member.token()}).json == PAYLOAD
