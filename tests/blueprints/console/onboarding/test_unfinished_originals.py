"""Send again takes a quarantined or cancelled event, and links the copy with its original."""

from __future__ import annotations

import pytest

from tests.blueprints.support.asks import redrive
from tests.blueprints.support.erasure import change_project
from tests.blueprints.support.events import EVERY_REPORT
from tests.blueprints.support.past_jobs import Jobs


@pytest.fixture
def jobs(world):
    return Jobs.create(world)


def open_form(admin, event_id):
    admin.get(f"/events/{event_id}")
    admin.submit(f"/events/{event_id}/again")
    return admin.page.form("/events/new") | {"project": "main"}


def send(admin, form, **typed):
    response = admin.post("/events/new", form | typed)
    assert response.status_code == 303, admin.page.text
    return response.location.split("/")[-1]


def list_linked_events(admin, event_id):
    admin.get(f"/events/{event_id}")
    links = [link.attributes["href"] for dd in admin.page.all("dd") for link in dd.all("a")]
    return [link.split("/")[-1] for link in links if link.startswith("/events/evt_")]


def test_quarantined_event_is_replaced_once(admin, jobs):
    original = jobs.start(priority=7)
    jobs.step("refund", "reply")
    jobs.quarantine()
    first, second = (open_form(admin, original) for _ in range(2))
    assert "The original is discarded" in admin.page.text
    last = admin.page.one("select", name="from_step").all("option")[-1]
    copy = send(admin, first, from_step=last.attributes["value"])
    assert admin.post("/events/new", second).status_code == 409
    assert f"replaced by {copy}" in admin.page.text
    assert (jobs.claim_saved(), jobs.claimed["priority"]) == ((["refund", "reply"], []), 7)
    assert jobs.writer.claim() == []
    admin.get(f"/events/{original}")
    assert "its copy replaced it" in admin.page.text
    assert "Send again" not in admin.page.text


def test_form_is_refused_if_a_redrive_has_completed_the_job(admin, jobs):
    original = jobs.start()
    jobs.quarantine()
    form = open_form(admin, original)
    redrive(jobs.world, jobs.admin, original)
    jobs.claim()
    jobs.finish()
    assert admin.post("/events/new", form).status_code == 409
    assert jobs.writer.claim() == []


@pytest.mark.parametrize(
    "change", [{"recipient": "researcher"}, {"ordering_key": "other"}, {"delay_seconds": "60"}]
)
def test_copy_that_leaves_the_key_frees_it(admin, jobs, change):
    change_project(jobs.admin, on_quarantine="hold")
    original = jobs.start(ordering_key="k")
    (later,) = jobs.researcher.publish(jobs.writer, ordering_key="k")
    jobs.quarantine()
    send(admin, open_form(admin, original), **change)
    assert later["event_id"] in [event["event_id"] for event in jobs.writer.claim(limit=5)]


@pytest.mark.parametrize(
    "change", [{"project": "other"}, {"type": "restante.x" * 20}, {"delay_seconds": "7200"}]
)
def test_refused_copy_leaves_the_original_in_quarantine(admin, jobs, change):
    original = jobs.start(expires_in_seconds=3600)
    jobs.quarantine()
    assert admin.post("/events/new", open_form(admin, original) | change).status_code == 422
    redrive(jobs.world, jobs.admin, original)
    assert jobs.claim()["event_id"] == original


def test_copies_and_their_original_link_to_each_other(admin, jobs):
    original = jobs.start(report=EVERY_REPORT)
    jobs.finish()
    copies = [send(admin, open_form(admin, original)) for _ in range(2)]
    assert sorted(list_linked_events(admin, original)) == sorted(copies)
    assert [list_linked_events(admin, copy) for copy in copies] == [[original]] * 2


@pytest.mark.parametrize("form", ["again", "editor"])
def test_link_from_elsewhere_does_not_show_the_payload(admin, jobs, form):
    original = jobs.start()
    jobs.quarantine()
    assert admin.get(f"/events/{original}/{form}?view=x").location == f"/events/{original}"
