"""Send again offers to keep the steps and answers before a chosen step."""

from __future__ import annotations

import pytest

from tests.blueprints.console.support.browser import Browser, audit_entries
from tests.blueprints.support.failed_calls import PREFIX, build_error
from tests.blueprints.support.past_jobs import Jobs
from tests.support.world import World, verbs


@pytest.fixture
def jobs(world: World) -> Jobs:
    return Jobs.create(world)


def open_form(admin: Browser, event_id: str) -> dict[str, str]:
    """Open the form, and return the values of its steps by their labels."""
    admin.get(f"/events/{event_id}")
    admin.submit(f"/events/{event_id}/again")
    options = admin.page.one("select", name="from_step").all("option")
    return {option.text: option.attributes["value"] for option in options}


def test_copy_keeps_steps_once_and_says_what_it_kept(admin: Browser, jobs: Jobs) -> None:
    choices = open_form(admin, jobs.play())
    assert list(choices)[1:] == ["read", "outline", "draft", "send", "log"]
    assert "'review'" in admin.page.text
    form = admin.page.form("/events/new") | {"project": "main", "from_step": choices["log"]}
    for _ in range(2):
        admin.post("/events/new", form | {"payload": '{\r\n  "n": 1\r\n}'})
    admin.follow()
    flash = admin.page.one("div", id="flash").text
    assert "Kept 3 steps and 1 answer" in flash
    assert "a person" in flash
    entries = [entry.text for entry in admin.page.all("div", **{"class": "entry"})]
    assert entries[0].startswith("Published")
    assert entries[1] == "Step 1 kept from the original: read"
    assert audit_entries(jobs.world)[-1].reason.endswith("Kept 3 steps and 1 answer.")
    assert jobs.claim_saved() == (["read", "outline", "draft"], ["facts"])


def test_failed_call_can_be_chosen_and_is_marked(admin: Browser, jobs: Jobs) -> None:
    event_id = jobs.start()
    jobs.fail(1, ship=[build_error()])
    jobs.fail(2, mail=[build_error()])
    jobs.finish()
    choices = open_form(admin, event_id)
    assert list(choices)[1:] == ["ship (failed call)", "mail (failed call)"]
    admin.send("/events/new", project="main", from_step=choices["mail (failed call)"])
    admin.follow()
    assert "Failed call kept from the original: ship" in admin.page.text
    assert jobs.claim_saved() == ([f"{PREFIX}1"], [])


def test_any_name_can_be_chosen(admin: Browser, jobs: Jobs) -> None:
    event_id = jobs.start()
    jobs.step("a", " a\r\n%41<b> ", "z")
    jobs.finish()
    values = list(open_form(admin, event_id).values())
    admin.send("/events/new", project="main", from_step=values[2])
    assert jobs.claim_saved() == (["a"], [])


@pytest.mark.parametrize(
    ("change", "word"),
    [
        ({"recipient": "other"}, "recipient"),
        ({"project": "other"}, "project"),
        ({"payload": '{"n": 1.0}'}, "payload"),
        ({"delay_seconds": "60"}, "delay"),
        ({"from_step": "gone"}, "'gone'"),
    ],
)
def test_steps_are_kept_only_for_the_same_work(
    admin: Browser, jobs: Jobs, change: dict[str, str], word: str
) -> None:
    other = jobs.world.agent("acme", "other", verbs("main"))
    choices = open_form(admin, jobs.play())
    assert (
        admin.send(
            "/events/new", **{"project": "main", "from_step": choices["draft"]} | change
        ).status_code
        == 422
    )
    assert word in admin.page.one("p", id="error-from_step").text
    selected = admin.page.one("select", name="from_step").all("option", selected="")
    assert [option.text for option in selected] == ([] if "from_step" in change else ["draft"])
    assert jobs.writer.claim() == other.claim() == []
