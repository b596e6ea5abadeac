"""An event's title is one line of a sender's text, which tells events apart in lists."""

from __future__ import annotations

import re

import pytest

from restante.errors import ValidationFailed
from restante.inbox.events.titles import make_title
from restante.inbox.publishing.library import message
from restante_agent import _json
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.payloads import set_redacted_paths
from tests.support.jobs import make_job
from tests.support.world import Caller, World

TITLE = "#2 Add the <b>average</b> price"


@pytest.mark.parametrize("title", ["", " ", "a\n", "a\x1b", "a\u202eb", "a\u2028b", "x" * 201])
def test_invalid_title_is_refused(alice: Caller, bob: Caller, title: str) -> None:
    body = {"recipients": [bob.id], "project": "main", "type": "t", "payload": {}}
    (error,) = alice.post("events", body | {"title": title}).json["errors"]
    assert (error["pointer"], "^" in error["detail"]) == ("/title", False)
    with pytest.raises(ValidationFailed):
        message([bob.id], project="main", type="t", payload={}, title=title)
    alice.publish(bob, title=make_title(title))


def test_batch_keeps_each_title_and_a_retry_must_repeat_it(alice: Caller, bob: Caller) -> None:
    body = {"recipients": [bob.id], "project": "main", "type": "t", "payload": {}}
    keyed = body | {"idempotency_key": "k", "title": "c"}
    alice.post("events", {"events": [body | {"title": "a"}, body | {"title": "b"}, body, keyed]})
    assert [event.get("title") for event in bob.claim(limit=4)] == ["a", "b", None, "c"]
    assert alice.post("events", keyed).json["events"][0]["existing"]
    assert "idempotency" in alice.post("events", keyed | {"title": "d"}).json["type"]


def test_delivery_report_has_no_title(alice: Caller, bob: Caller) -> None:
    alice.publish(bob, title=TITLE, report=["completed"])
    bob.post(f"A/inbox/{bob.claim()[0]['event_id']}/ack", {"claim_generation": 1})
    assert "title" not in alice.claim()[0]


@pytest.mark.parametrize("is_redacted", [False, True])
def test_pages_show_the_title_unless_it_is_redacted(
    world: World, alice: Caller, bob: Caller, *, is_redacted: bool
) -> None:
    for _ in range(3):
        alice.publish(bob, title=TITLE, correlation_id="c")
    held, rejected, delayed = (event["event_id"] for event in bob.claim(limit=3))
    bob.post(f"A/inbox/{rejected}/reject", {"claim_generation": 1, "reason": "No."})
    bob.post(f"A/inbox/{delayed}/release", {"claim_generation": 1, "delay_seconds": 600})
    if is_redacted:
        set_redacted_paths(world, "/n")
    browser, inbox = signed_in(world), f"/inboxes/{bob.id}"
    for path in (
        f"/events?selected={held}",
        f"/events/{held}",
        "/quarantine/events",
        "/conversations?correlation_id=c",
        inbox,
        f"{inbox}/in-flight",
        f"{inbox}?status=pending&retrying=1",
    ):
        page = browser.get(path)
        assert (page.status_code, "average" in page.text) == (200, not is_redacted), path
        assert bool(re.search(r"#\d note", page.text)) is is_redacted, path
        assert "<b>average" not in page.text


def test_untitled_event_is_named_by_number_and_type(
    world: World, alice: Caller, bob: Caller
) -> None:
    event_id = alice.publish(bob, type="invoice")[0]["event_id"]
    alice.publish(bob, type="reminder", delay_seconds=600)
    browser = signed_in(world)
    for path, names in (
        ("/events", ["#1 invoice"]),
        (f"/inboxes/{bob.id}", ["reminder", "#1 invoice"]),
    ):
        browser.get(path)
        assert [cell.text for cell in browser.page.all("th", scope="row")] == names
    browser.get(f"/events/{event_id}")
    assert browser.page.one("h1").text == "#1 invoice pending"
    for query in (event_id, event_id[:-2]):
        found = browser.get(f"/search/suggestions?q={query}", headers={"HX-Request": "true"})
        assert "#1 invoice" in found.text


def test_lists_tell_outcomes_apart(world: World, alice: Caller, bob: Caller) -> None:
    failure = {"error": {"code": "down", "message": ""}, "delay_seconds": 600}
    for route, body in (("ack", {}), ("ack", {"run": {"skipped": True}}), ("release", failure)):
        alice.publish(bob)
        bob.post(f"A/inbox/{bob.claim()[0]['event_id']}/{route}", {"claim_generation": 1, **body})
    for skipped in (True, False):  # A model can write this result, but cannot report a skip.
        alice.publish(bob)
        ack = {"claim_generation": 1, "result": {"declined": True}, "run": {"skipped": skipped}}
        path = f"A/inbox/{bob.claim()[0]['event_id']}/ack"
        bob.post(path, content_type="application/json", data=_json.dumps(ack))
    for _ in range(2):
        alice.publish(bob, supersedes_key="k")
    browser = signed_in(world)
    browser.get("/events")
    shown = [row.all("td")[0].one("span").text for row in browser.page.one("tbody").all("tr")]
    assert shown[:4] == ["pending", "superseded", "completed", "declined"]
    assert shown[4:] == ["pending retry", "skipped", "completed"]


def test_archived_event_and_its_copy_keep_the_title(
    world: World, alice: Caller, bob: Caller
) -> None:
    event_id = alice.publish(bob, title=TITLE)[0]["event_id"]
    world.pass_time(31 * 86_400)
    assert make_job("retention", world.state.database).run_once()["archived"] == 1
    assert "average" in signed_in(world).get(f"/events/{event_id}").text
    admin = world.service("acme", "triager", ("tenant:quarantine:write",))
    copied = admin.post(f"admin/events/{event_id}/republish", {"reason": "Late."})
    assert copied.json["corrects"] == event_id
    alice.publish(bob, corrects=event_id, title="New")
    assert [event["title"] for event in bob.claim(limit=2)] == [TITLE, "New"]
