"""Test that the overview shows the facts of waiting work, and is green only with proof."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from uuid import uuid4

import pytest

from restante.models.members import Role
from restante.permissions.scopes import TenantScope
from restante.reporting.stats.samples import GLOBAL_SCOPE, Measure, latest_samples
from restante_server.jobs import stats
from tests.blueprints.console.support.browser import signed_in, visit
from tests.blueprints.console.support.pages import list_alerts
from tests.blueprints.console.support.presence import save_presence
from tests.blueprints.console.support.publishing import make_schedule
from tests.blueprints.support.administration import administrator, change, step
from tests.blueprints.support.asks import ask, run_timers, start
from tests.blueprints.support.events import settle
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database", "stopped_clock")]
ERROR = {"code": "KeyError", "message": "No <b>vat_rate</b>"}
GREEN = "Needs attention No issues"


@dataclass
class Scene:
    """A sender and an agent, whose minutes pass with the background jobs running."""

    world: World
    ci: Caller
    bob: Caller
    held: list[dict[str, Any]] = field(default_factory=list)

    def publish(self, count: int = 1, **fields: Any) -> None:
        for _ in range(count):
            self.ci.publish(self.bob, **fields)

    def fail(self) -> None:
        for event in self.bob.claim(limit=100):
            settle(self.bob, event, "release", error=ERROR)

    def complete(self, limit: int = 100) -> None:
        for event in self.bob.claim(limit=limit):
            settle(self.bob, event)

    def hang(self) -> None:
        self.held = self.held or self.bob.claim(limit=1, lease_seconds=120)
        settle(self.bob, self.held[0], "renew", lease_seconds=120)

    def run(self, minutes: int, act: Callable[[Scene], object] = lambda _: None) -> None:
        database = self.world.state.database
        for _ in range(minutes):
            self.bob.token = self.world.token(self.bob, verbs("main"))
            self.ci.token = self.world.token(self.ci, ["tenant:events:publish"])
            act(self)
            save_presence(self.world)
            stats.save_history(make_job("cleanup", database), self.world.state.counters)
            make_job("sample", database).run_once()
            run_timers(self.world, 60)
            make_job("schedules", database).run_once()

    def read(self) -> tuple[str, dict[str, list[str]]]:
        """Return the text of "Needs attention", and the cells of "Waiting work" by agent."""
        browser = signed_in(self.world, role=Role.TENANT_ADMIN, email=f"{uuid4().hex}@example.com")
        browser.get("/overview")
        if "/overview/checklist/dismiss" in browser.answer.text:
            browser.send("/overview/checklist/dismiss")
            browser.follow()
        rows = browser.page.one("section", id="waiting").all("tr")[1:]
        cells = {row.one("th").text: [cell.text for cell in row.all("td")] for row in rows}
        return browser.page.one("section", id="alerts").text, cells


@pytest.fixture
def scene(world: World, ci: Caller, bob: Caller) -> Scene:
    return Scene(world, ci, bob)


INCIDENTS: dict[str, tuple[Callable[[Scene], object], Callable[[Scene], object], str]] = {
    "bad release": (lambda s: s.publish(4), Scene.fail, "The last error was KeyError"),
    "crash loop": (
        lambda s: s.publish(max_attempts=9),
        lambda s: s.bob.claim(lease_seconds=30),
        "lease_expired",
    ),
    "deadlock": (
        Scene.publish,
        lambda s: (s.hang(), s.publish(3)),
        "Event #1 has been in progress for 6 min, without a progress report",
    ),
    "blocked key": (
        lambda s: s.publish(40, ordering_key="k"),
        Scene.fail,
        "39 events wait behind an earlier one",
    ),
    "slow agent": (
        lambda s: s.publish(8),
        lambda s: (s.publish(4), s.complete(1)),
        "Events arrive faster than the agent completes them",
    ),
    "dead worker": (lambda s: s.run(1, Scene.complete), Scene.publish, "No worker is connected"),
    "wrong project": (
        Scene.publish,
        lambda s: s.bob.get("A/inbox"),
        "The agent is online, but has not claimed",
    ),
    "dead worker with a schedule": (
        lambda s: (make_schedule(s.ci, s.bob, cron="* * * * *"), s.run(1)),
        lambda _: None,
        "The wait includes replaced or expired events",
    ),
}


@pytest.mark.parametrize("name", INCIDENTS)
def test_incident_is_named_after_six_minutes(scene: Scene, name: str) -> None:
    begin, act, reason = INCIDENTS[name]
    begin(scene)
    scene.run(6, act)
    verdict, waiting = scene.read()
    assert "No issues" not in verdict
    assert reason in waiting["bob"][0]


def test_row_about_a_quarantined_event_names_its_agent(scene: Scene) -> None:
    scene.publish()
    scene.run(6, lambda s: s.bob.claim(lease_seconds=30))
    assert "1 event quarantined: lease_expired In bob" in scene.read()[0]


def test_row_has_the_facts_of_its_inbox(scene: Scene) -> None:
    scene.run(20, lambda s: (s.publish(), s.complete()))
    scene.publish(2)
    scene.run(1, Scene.fail)
    scene.run(6, lambda s: s.publish(3))
    verdict, waiting = scene.read()
    assert verdict == "Needs attention No alerts · 1 inbox has work waiting"
    assert waiting["bob"][1:] == [
        "20 pending",
        "7 min wait",
        "2 to retry",
        "28 arrived in 15 min",
        "8 completed in 15 min",
    ]


@pytest.mark.parametrize("wait", ["short", "schedule", "postponed", "answer"])
def test_short_and_chosen_waits_are_green(scene: Scene, alice: Caller, wait: str) -> None:
    if wait == "schedule":
        scene.publish(delay_seconds=3_600)
    elif wait == "postponed":
        settle(scene.bob, start(scene.ci, scene.bob), "release", delay_seconds=3_600)
    elif wait == "answer":
        ask(scene.bob, start(scene.ci, scene.bob), alice)
        settle(alice, alice.claim()[0], "release", delay_seconds=3_600)
    scene.run(6)
    scene.publish()
    scene.run(4)
    verdict, waiting = scene.read()
    assert (verdict, waiting["bob"][2]) == (GREEN, "4 min wait")
    scene.run(1)
    assert "No alerts" in scene.read()[0]


def test_one_retry_or_long_run_is_not_green(scene: Scene) -> None:
    scene.publish()
    scene.fail()
    assert "No alerts" in scene.read()[0]
    scene.run(1)
    scene.run(3, Scene.hang)
    assert scene.read()[0] == GREEN
    scene.run(1, Scene.hang)
    assert "No alerts" in scene.read()[0]


def test_online_agent_that_completes_nothing_comes_first(
    scene: Scene, world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop, fresh = (world.agent("acme", name, verbs("main")) for name in ("laptop", "fresh"))
    scene.publish()
    for _ in range(10):
        scene.ci.publish(laptop)
        scene.ci.publish(alice)
    scene.run(6, lambda s: (s.hang(), settle(alice, alice.claim(limit=1)[0])))
    for _ in range(20):
        scene.ci.publish(fresh)
    assert list(scene.read()[1]) == ["bob", "alice", "laptop", "fresh"]
    monkeypatch.setattr("blueprints.console.overview.MAX_WAITING", 1)
    verdict, waiting = scene.read()
    assert (list(waiting), "4 inboxes have work waiting" in verdict) == (["bob"], True)


def test_event_that_fails_twice_has_a_row_until_the_agent_completes_another(scene: Scene) -> None:
    scene.publish()
    scene.run(1, Scene.fail)
    assert list_alerts(scene.world) == []
    scene.fail()
    assert list_alerts(scene.world) == ["bob is failing its events"]
    scene.world.pass_time(1)
    scene.publish()
    scene.run(1, Scene.complete)
    assert list_alerts(scene.world) == []


def test_schedule_of_a_dead_agent_is_overdue_after_its_maximum_wait(scene: Scene) -> None:
    admin = administrator(scene.world, "acme", "admin", *TenantScope)
    assert change(admin, scene.bob, max_wait_seconds=300).json["max_wait_seconds"] == 300
    make_schedule(scene.ci, scene.bob, cron="* * * * *")
    scene.run(5)
    assert list_alerts(scene.world) == []
    scene.run(2)
    assert list_alerts(scene.world) == ["bob has overdue events"]
    assert scene.world.state.database.run(latest_samples)[GLOBAL_SCOPE, Measure.OVERDUE_URGENT] == 1
    scene.run(1, Scene.complete)
    assert scene.read()[0] == GREEN


@pytest.mark.parametrize("seconds", [299, 30 * 86_400 + 1])
def test_maximum_wait_outside_its_range_is_refused(scene: Scene, seconds: int) -> None:
    admin = administrator(scene.world, "acme", "admin", *TenantScope)
    assert change(admin, scene.bob, max_wait_seconds=seconds).status_code == 422
    browser, path = (
        signed_in(scene.world, role=Role.TENANT_ADMIN),
        f"/inboxes/{scene.bob.id}/settings",
    )
    browser.get(path)
    assert browser.send(path, max_wait_seconds=str(seconds)).status_code == 422
    assert "from 300 (five minutes) to 2592000 (30 days)" in browser.page.text
    assert browser.send(path, max_wait_seconds="600").status_code == 303
    assert admin.get(f"admin/agents/{scene.bob.id}").json["max_wait_seconds"] == 600


@pytest.mark.parametrize("cause", ["is disabled", "lacks the claim scope"])
def test_row_names_the_one_cause_of_missing_access(scene: Scene, cause: str) -> None:
    admin = administrator(scene.world, "acme", "admin", *TenantScope)
    scene.publish()
    if cause == "is disabled":
        step(admin, scene.bob, "disable")
    else:
        admin.call(
            "PUT", f"admin/agents/{scene.bob.id}/grants", json={"grants": ["agent:main:read"]}
        )
    verdict, waiting = scene.read()
    assert f"The agent {cause}" in verdict
    assert f"The agent {cause}" in waiting["bob"][0]


def test_sender_with_a_wrong_recipient_is_named_after_three_minutes(scene: Scene) -> None:
    def send(scene: Scene) -> None:
        event = {"recipients": ["<b>nobody</b>"], "project": "main", "payload": {}}
        assert scene.ci.post("events", event).status_code == 422
        scene.publish()
        scene.complete()

    scene.run(2, send)
    assert list_alerts(scene.world) == []
    scene.run(1, send)
    assert list_alerts(scene.world) == ["The server refuses the events of ci"]
    assert "<b>nobody</b>" in scene.read()[0]
    assert "ci refused" in visit(scene.world, "/services").page.one("tbody").text
    assert scene.world.state.database.run(latest_samples)[GLOBAL_SCOPE, Measure.REFUSED] == 1
    scene.run(2)
    assert scene.read()[0] == GREEN


def test_agent_whose_publishes_are_refused_is_named(scene: Scene) -> None:
    event = {"recipients": ["nobody"], "project": "main", "payload": {}}
    scene.run(3, lambda s: s.bob.post("events", event))
    assert list_alerts(scene.world) == ["The server refuses the events of bob"]


def test_arrivals_are_counted_before_they_are_sampled(scene: Scene) -> None:
    scene.run(1, Scene.publish)
    scene.publish(2)
    assert scene.read()[1]["bob"][4] == "3 arrived in 15 min"


def test_row_about_a_feed_says_that_its_agent_is_too_slow(scene: Scene) -> None:
    scene.run(4, lambda s: (s.publish(4, expires_in_seconds=30), s.complete(1)))
    scene.publish(expires_in_seconds=30)
    assert "expired. Events arrive faster than the agent completes them." in scene.read()[0]


def test_scan_that_reaches_its_limit_is_not_green_and_finds_the_retries(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.reporting.inboxes.backlogs.SCAN_LIMIT", 6)
    for count, is_green in ((6, True), (1, False)):
        scene.publish(count)
        for event in scene.bob.claim(limit=100):
            settle(scene.bob, event, "release", delay_seconds=7 * 86_400)
        assert (scene.read()[0] == GREEN) is is_green
    scene.publish(5)
    scene.fail()
    assert scene.read()[1]["bob"][3] == "5 to retry"
    assert list_alerts(scene.world) == ["bob is failing its events"]


def test_empty_inbox_has_no_wait(scene: Scene) -> None:
    scene.run(3, lambda s: s.publish(expires_in_seconds=30))
    scene.run(1)
    assert scene.read()[1] == {}


def test_lasting_expiries_are_counted_as_urgent(scene: Scene) -> None:
    admin = administrator(scene.world, "acme", "admin", *TenantScope)
    change(admin, scene.bob, max_wait_seconds=300)
    for minutes, urgent in ((3, 0), (5, 1)):
        scene.run(minutes, lambda s: s.publish(expires_in_seconds=30))
        samples = scene.world.state.database.run(latest_samples)
        assert samples.get((GLOBAL_SCOPE, Measure.DROPPED_URGENT), 0) == urgent


def test_worker_that_has_stopped_is_not_busy(scene: Scene) -> None:
    scene.run(7, lambda s: (s.publish(), s.complete()))
    scene.publish()
    assert "The agent is online, but has not claimed" in scene.read()[1]["bob"][0]


@pytest.mark.parametrize(("max_wait_seconds", "limit"), [(None, "1 h"), (600, "10 min")])
def test_agents_page_gives_the_longest_wait_before_it_is_overdue(
    scene: Scene, max_wait_seconds: int | None, limit: str
) -> None:
    def read_summary() -> str:
        return visit(scene.world, f"/inboxes/{scene.bob.id}").page.one("div", id="summary").text

    admin = administrator(scene.world, "acme", "admin", *TenantScope)
    change(admin, scene.bob, max_wait_seconds=max_wait_seconds)
    scene.publish(delay_seconds=3_600)
    assert "Longest wait" not in read_summary()
    scene.run(7, lambda s: s.publish(supersedes_key="tick"))
    assert scene.read()[1]["bob"][2] == "7 min wait"
    assert f"Longest wait 7 min, overdue after {limit}" in read_summary()
