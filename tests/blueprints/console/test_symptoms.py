"""Test that the overview, the list of agents and the agent's page agree on each symptom."""

from __future__ import annotations

from typing import Any

import pytest

from restante.permissions.scopes import TenantScope
from restante.reporting.stats.samples import latest_samples
from restante_server.jobs import stats
from tests.blueprints.console.support.browser import make_member, visit
from tests.blueprints.console.support.pages import figures, list_alerts
from tests.blueprints.console.support.presence import save_presence
from tests.blueprints.support.administration import administrator, change
from tests.blueprints.support.asks import ask, redrive, run_timers, start
from tests.blueprints.support.events import quarantine_events, settle
from tests.support.jobs import make_job
from tests.support.world import Caller, World

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]
HOUR = 3_600
ERROR = {"code": "DBIError", "message": "Unknown <b>column</b> vat_rate"}
FAILING = "bob is failing its events"


def publish(sender: Caller, agent: Caller, count: int, **fields: Any) -> None:
    event = {"recipients": [agent.id], "project": "main", "payload": {}, **fields}
    assert sender.post("events", {"events": [event] * count}).status_code == 201


def settle_all(agent: Caller, action: str = "ack", **fields: Any) -> None:
    for event in agent.claim(limit=100):
        settle(agent, event, action, **fields)


def save_history(world: World) -> None:
    stats.save_history(make_job("cleanup", world.state.database), world.state.counters)


def hang(world: World, agent: Caller, event: dict[str, Any], **fields: Any) -> None:
    """Renew a lease for 70 minutes."""
    for _ in range(7):
        settle(agent, event, "renew", lease_seconds=700, **fields)
        world.pass_time(600)


def read_notice(world: World, agent: Caller) -> str:
    """Return the notice with which an agent's page starts, and check that it is the only one in view."""
    page = visit(world, f"/inboxes/{agent.id}").page
    folded = "".join(details.text for details in page.one("div", id="waits").all("details"))
    assert page.one("div", id="waits").text == folded
    return page.one("div", id="notices").text


def read_row(world: World, name: str = "bob") -> str:
    rows = visit(world, "/inboxes").page.one("tbody").all("tr")
    return next(row.text for row in rows if row.one("th").text == name)


def test_agent_that_fails_every_event_is_named_with_its_error(
    world: World, ci: Caller, bob: Caller
) -> None:
    publish(ci, bob, 30)
    settle_all(bob, "release", error=ERROR)
    for seconds in (0, 60):  # The first delay ends after five seconds.
        run_timers(world, seconds)
        overview = visit(world, "/overview")
        assert (list_alerts(world), figures(overview)["Retrying"]) == ([FAILING], "30")
        for text in (overview.page.one("section", id="alerts").text, read_notice(world, bob)):
            assert "30 events are waiting for a retry, and none has completed" in text
            assert ERROR["message"] in text
            assert "Fix the error" in text
        assert "Failing" in read_row(world)
    assert ERROR["message"] in visit(world, "/events?status=retrying").page.one("tbody").text
    settle_all(bob)
    assert (list_alerts(world), read_notice(world, bob)) == ([], "")


@pytest.mark.parametrize(
    ("failures", "successes", "alerts"), [(4, 0, []), (5, 4, [FAILING]), (5, 5, [])]
)
def test_failing_needs_five_retries_and_fewer_completions(
    world: World, ci: Caller, bob: Caller, failures: int, successes: int, alerts: list[str]
) -> None:
    publish(ci, bob, failures + successes)
    for number, event in enumerate(bob.claim(limit=100)):
        settle(bob, event, **{"action": "release", "error": ERROR} if number < failures else {})
    save_history(world)
    assert list_alerts(world) == alerts


@pytest.mark.parametrize("ordering_key", [None, "k"])
def test_hung_handler_is_overdue(
    world: World, ci: Caller, bob: Caller, ordering_key: str | None
) -> None:
    publish(ci, bob, 3, ordering_key=ordering_key)
    (event,) = bob.claim(limit=1)
    hang(world, bob, event)
    assert "The handler may be hung" in visit(world, "/overview").page.text
    assert "Event #1 has been in progress for 1 h" in read_notice(world, bob)
    assert "Overdue" in read_row(world)


def test_long_run_that_finishes_steps_is_not_overdue(world: World, ci: Caller, bob: Caller) -> None:
    event = start(ci, bob)
    settle(bob, event, "renew", lease_seconds=3 * HOUR)
    for name, is_overdue in (("a", False), ("b", False), ("b", False), ("b", True)):
        world.pass_time(0.6 * HOUR)
        settle(bob, event, "renew", step={"name": name, "result": 1})
        save_history(world)
        assert bool(list_alerts(world)) is is_overdue


def test_long_run_with_progress_is_not_overdue_but_the_events_behind_it_are(
    world: World, ci: Caller, bob: Caller
) -> None:
    event = start(ci, bob, ordering_key="k")
    hang(world, bob, event, progress={"message": "Working"})
    assert list_alerts(world) == []
    ci.publish(bob, ordering_key="k")
    hang(world, bob, event, progress={"message": "Working"})
    assert "behind #1" in read_notice(world, bob)


@pytest.mark.parametrize("wait", ["schedule", "delay", "delay after an error", "answer", "redrive"])
def test_hour_starts_when_a_chosen_wait_ends(
    world: World, ci: Caller, alice: Caller, bob: Caller, wait: str
) -> None:
    if wait == "schedule":
        ci.publish(bob, delay_seconds=3 * HOUR)
    elif wait == "answer":
        ask(bob, start(ci, bob), alice)
    elif wait == "redrive":
        (event_id,) = quarantine_events(bob, ci, "It broke.")
    else:
        error = {"error": ERROR} if "error" in wait else {}
        settle(bob, start(ci, bob), "release", delay_seconds=3 * HOUR, **error)
    run_timers(world, 3 * HOUR - 60)
    assert "Overdue" not in read_row(world)
    if wait == "answer":
        settle_all(alice)
    elif wait == "redrive":
        redrive(world, administrator(world, "acme", "admin", *TenantScope), event_id)
    run_timers(world, HOUR - 300)
    assert "Overdue" not in read_row(world)
    run_timers(world, 600)
    assert "Overdue" in read_row(world)


@pytest.mark.parametrize(
    ("habit", "minutes_ago", "cause"),
    [
        ("works", 5, "The agent is busy"),
        ("completes", 5, "The agent is online, but has not claimed"),
        ("reads", 5, "The agent is online, but has not claimed"),
        ("completes", 15, "No worker is connected"),
    ],
)
def test_pages_give_the_same_cause_for_an_agent_that_polls(
    world: World, ci: Caller, bob: Caller, habit: str, minutes_ago: int, cause: str
) -> None:
    publish(ci, bob, 3)
    world.pass_time(2 * HOUR)
    if habit == "completes":
        settle(bob, bob.claim(limit=1)[0])
    elif habit == "works":
        settle(bob, bob.claim(limit=2, lease_seconds=900)[0])
    else:
        bob.get("A/inbox")
    save_presence(world)
    save_history(world)
    world.pass_time(60 * minutes_ago)
    assert cause in visit(world, "/overview").page.one("section", id="alerts").text
    assert cause in read_notice(world, bob)


def test_scheduled_event_is_overdue_if_maintenance_has_stopped(
    world: World, ci: Caller, bob: Caller
) -> None:
    ci.publish(bob, delay_seconds=60)
    world.pass_time(2 * HOUR)
    assert list_alerts(world) == ["bob has overdue events"]
    assert "Overdue" in read_row(world)
    assert "The longest wait is 1 h" in read_notice(world, bob)


def test_expired_events_are_shown_for_a_day(world: World, ci: Caller, bob: Caller) -> None:
    publish(ci, bob, 10, expires_in_seconds=30)
    assert list_alerts(world) == []
    run_timers(world, 31)
    save_history(world)
    assert (
        "Expired events 10"
        in visit(world, "/overview").page.one("section", id="chart-failures").text
    )
    world.pass_time(23 * HOUR)
    assert list_alerts(world) == ["bob has events that expired"]
    assert "In the last day, 10 events expired" in read_notice(world, bob)
    assert "Events expired" in read_row(world)
    world.tenant("rival", "main")
    assert "that expired" not in visit(world, "/overview", "rival").page.text
    world.pass_time(1.5 * HOUR)
    assert list_alerts(world) == []


@pytest.mark.parametrize("answered_by", [[], ["jo@example.com"]])
def test_expired_question_names_its_job(
    world: World, ci: Caller, alice: Caller, bob: Caller, answered_by: list[str]
) -> None:
    make_member(world, email="jo@example.com")
    admin = administrator(world, "acme", "admin", *TenantScope)
    change(admin, bob, answered_by=answered_by)
    job = start(ci, alice, title="Ticket 7", type="ticket")
    ask(alice, job, bob, expires_in_seconds=30)
    run_timers(world, 31)
    settle_all(alice)
    save_history(world)
    for path in ("/overview", f"/inboxes/{bob.id}"):
        page = visit(world, path).page
        assert "Ticket 7" in [a.text for a in page.all("a", href=f"/events/{job['event_id']}")]
        assert "publish it again" not in page.text

    ci.publish(bob, expires_in_seconds=30, causation_id=start(ci, alice, title="Other")["event_id"])
    run_timers(world, 31)
    admin.call_json("PATCH", "admin/tenant", redacted_paths=["/title"])
    text = visit(world, "/overview").page.one("section", id="alerts").text
    assert [part in text for part in ("publish it again", "#1 ticket", "#2", "Ticket")] == [
        1,
        1,
        0,
        0,
    ]


def test_expiry_by_retention_is_shown(world: World, ci: Caller, bob: Caller) -> None:
    ci.publish(bob)
    world.pass_time(31 * 24 * HOUR)
    make_job("retention", world.state.database).run_once()
    save_history(world)
    assert list_alerts(world) == ["bob has events that expired"]


def test_inbox_with_several_troubles_has_one_row_and_one_notice(
    world: World, ci: Caller, bob: Caller
) -> None:
    publish(ci, bob, 5)
    settle_all(bob, "release", error=ERROR)
    publish(ci, bob, 1, expires_in_seconds=30)
    change(administrator(world, "acme", "admin", *TenantScope), bob, max_pending=6)
    run_timers(world, 2 * HOUR)
    save_history(world)
    assert list_alerts(world) == ["bob is almost full"]
    for text in (visit(world, "/overview").page.text, read_notice(world, bob)):
        for symptom in (
            "5 events are waiting for a retry",
            "longest wait is 2 h",
            "1 event expired",
        ):
            assert symptom in text


def test_sample_counts_the_inboxes_with_each_symptom(
    world: World, ci: Caller, alice: Caller, bob: Caller
) -> None:
    ci.publish(alice, expires_in_seconds=70 * HOUR)
    ci.publish(alice)
    run_timers(world, 71.9 * HOUR)
    publish(ci, bob, 5)
    settle_all(bob, "release", error=ERROR)
    world.pass_time(HOUR / 2)
    save_history(world)
    make_job("sample", world.state.database).run_once()
    world.state.metrics.sample = world.state.database.run(latest_samples)
    lines = world.client.get("/metrics").text.splitlines()
    assert [line for line in lines if line.startswith("inboxes_with_symptom")] == [
        'inboxes_with_symptom{symptom="failing",urgent="false"} 1.0',
        'inboxes_with_symptom{symptom="failing",urgent="true"} 0.0',
        'inboxes_with_symptom{symptom="overdue",urgent="false"} 0.0',
        'inboxes_with_symptom{symptom="overdue",urgent="true"} 1.0',
        'inboxes_with_symptom{symptom="dropped",urgent="false"} 1.0',
        'inboxes_with_symptom{symptom="dropped",urgent="true"} 0.0',
        'inboxes_with_symptom{symptom="refused",urgent="true"} 0.0',
    ]
