"""The receipt and the console give the same reason for each wait, and the console its remedy."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest
from sqlalchemy import delete, update

from restante.ids import Prefix, parse_id
from restante.models.accounts import GrantedScope
from restante.models.auth import Credential
from restante.models.callbacks import Callback
from restante.models.members import Member, MemberStatus
from restante.permissions.scopes import TenantScope
from restante.reporting.alerts import rules
from restante.reporting.inboxes.waits import WAITING_FOR
from tests.blueprints.console.support.browser import Browser, make_member, signed_in
from tests.blueprints.console.support.logins import add_login, device, poll_device
from tests.blueprints.console.support.presence import save_presence
from tests.blueprints.console.support.questions import reply
from tests.blueprints.support.administration import administrator, change, step
from tests.blueprints.support.asks import ask, start
from tests.blueprints.support.callbacks import URL, call_out_to, decided, registered
from tests.blueprints.support.events import try_settle
from tests.support.world import Caller, World, verbs

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]
ERROR = {"code": "broken", "message": "The <b>disk</b> is full."}


@dataclass
class Scene:
    """An agent that a test holds up. Each public method returns an event that then waits."""

    world: World
    agent: Caller
    ci: Caller
    admin: Caller

    def publish(self, **fields: Any) -> dict[str, Any]:
        return self.ci.publish(self.agent, **fields)[0]

    def release(self, **fields: Any) -> dict[str, Any]:
        event = start(self.ci, self.agent, ordering_key="k")
        return dict(try_settle(self.agent, event, "release", **fields).json)

    def limit(self, **settings: Any) -> dict[str, Any]:
        assert change(self.admin, self.agent, **settings).status_code == 200
        start(self.ci, self.agent)
        return self.publish()

    def crash(self) -> dict[str, Any]:
        for _ in range(2):
            self.publish(max_attempts=2)
        error = {"code": "consumer_lost", "message": "The consumer exited."}
        for event in self.agent.claim():
            try_settle(self.agent, event, "release", error=error, delay_seconds=0)
        assert len(self.agent.claim()) == 1
        return event

    def after(self, _result: object, **fields: Any) -> dict[str, Any]:
        return self.publish(**fields)

    def abandon(self) -> dict[str, Any]:
        email = make_member(self.world, email="left@example.org").email
        change(self.admin, self.agent, answered_by=[email])
        disable_member(self.world, email)
        return self.publish()

    def without(self, table: Any, **values: Any) -> dict[str, Any]:
        values["principal_id"] = parse_id(Prefix.AGENT, self.agent.id)
        return self.after(
            self.world.state.database.run(lambda s: s.execute(delete(table).filter_by(**values)))
        )


@pytest.fixture
def scene(world: World, ci: Caller, bob: Caller) -> Scene:
    call_out_to(world)
    agent = world.agent("acme", "worker", verbs("main", "read", "claim", "publish", "callback"))
    return Scene(world, agent, ci, administrator(world, "acme", "admin", *TenantScope))


def disable_member(world: World, email: str) -> None:
    disable = update(Member).filter_by(email=email).values(status=MemberStatus.DISABLED)
    world.state.database.run(lambda session: session.execute(disable))


def read(browser: Browser, path: str) -> str:
    assert browser.get(path).status_code == 200
    return browser.page.text


CASES: list[tuple[str, Callable[[Scene], dict[str, Any]], str]] = [
    ("schedule", lambda s: s.publish(delay_seconds=600), "becomes available at"),
    (
        "answer",
        lambda s: s.release(ask={"recipients": ["bob"], "payload": {"type": "q"}}),
        "bob can answer",
    ),
    ("retry", lambda s: s.release(error=ERROR, delay_seconds=600), ERROR["message"]),
    ("retry", lambda s: s.release(delay_seconds=600), "without an error"),
    (
        "ordering_key",
        lambda s: s.after(s.release(delay_seconds=600), ordering_key="k"),
        "behind #1",
    ),
    (
        "person",
        lambda s: s.after(
            change(
                s.admin,
                s.agent,
                answered_by=[make_member(s.world, email="oncall@example.org").email],
            )
        ),
        "oncall@example.org can answer",
    ),
    ("access", lambda s: s.after(step(s.admin, s.agent, "disable")), "enable the agent"),
    (
        "access",
        lambda s: s.without(GrantedScope.__table__, scope="agent:main:claim"),
        "must grant it",
    ),
    ("access", lambda s: s.without(Credential.__table__), "restante-agent login"),
    ("paused", lambda s: s.after(step(s.admin, s.agent, "pause")), "resume the inbox"),
    ("throttled", lambda s: s.limit(max_claims_per_hour=1, max_in_flight=1), "throttled until"),
    ("in_flight", lambda s: s.limit(max_in_flight=1), "limit of 1 event in progress"),
    ("outage", lambda s: s.release(outage={"reason": "No model."}), "No model."),
    ("callback", lambda s: s.after(registered(s.agent)), "needs a tenant admin's approval"),
    ("agent", lambda s: s.after(decided(s.admin, registered(s.agent), "approve")), "is connected"),
    ("agent", Scene.crash, "does not get two such events at once"),
    ("agent", Scene.publish, "No worker is connected"),
]


def test_every_reason_has_a_case() -> None:
    assert {reason for reason, *_ in CASES} == set(WAITING_FOR)


@pytest.mark.slow
@pytest.mark.parametrize(("reason", "hold", "explanation"), CASES)
def test_receipt_event_and_inbox_give_the_reason(
    scene: Scene, admin: Browser, reason: str, hold: Callable[[Scene], Any], explanation: str
) -> None:
    event_id = hold(scene)["event_id"]
    assert scene.ci.get(f"events/{event_id}").json["waiting_for"] == reason
    for path in (f"/events/{event_id}", f"/inboxes/{scene.agent.id}"):
        assert f'data-waiting-for="{reason}"' in admin.get(path).text
        assert explanation in admin.page.text
    assert ("may not claim its pending events" in read(admin, "/overview")) == (reason == "access")


def test_event_that_does_not_wait_has_no_reason(scene: Scene) -> None:
    event = start(scene.ci, scene.agent)
    assert scene.ci.get(f"events/{event['event_id']}").json["waiting_for"] is None


def test_inbox_groups_its_events_and_the_list_shows_the_root_cause(
    scene: Scene, admin: Browser, bob: Caller
) -> None:
    scene.release(error=ERROR, delay_seconds=600)
    asker = start(scene.ci, scene.agent)
    ask(scene.agent, asker, bob)
    for _ in range(11):
        scene.publish(ordering_key="k")
    page = read(admin, path := f"/inboxes/{scene.agent.id}")
    assert "11 events are waiting for an earlier event" in page
    assert "1 event is waiting for a retry" in page
    assert "1 event is waiting for an answer" in page
    assert "Waiting for a retry" in read(admin, "/inboxes")
    assert asker["event_id"] not in admin.get(f"{path}?status=pending&retrying=yes").text


def test_agent_without_a_stream_shows_when_it_was_last_seen(
    world: World, scene: Scene, admin: Browser
) -> None:
    path = f"/inboxes/{scene.agent.id}"
    scene.agent.get("A/inbox/claims")
    save_presence(world)
    assert "Worker last active" not in read(admin, path)
    scene.agent.claim()
    save_presence(world)
    assert "Worker last active" not in read(admin, path), "It would repeat the time."
    assert admin.page.one("span", id="presence").text.startswith("Last seen")
    world.pass_time(300)
    scene.agent.get("A/inbox/claims")
    save_presence(world)
    assert "Worker last active 5 min ago" in read(admin, path)


def test_connected_agent_needs_attention_after_an_hour(world: World, scene: Scene) -> None:
    scene.after(decided(scene.admin, registered(scene.agent), "approve"))
    member, found = make_member(world), []
    for seconds in (3000, 700):
        world.pass_time(seconds)
        read(browser := signed_in(world, member), "/overview")
        found.append(
            "is online, but has not claimed" in browser.page.one("section", id="alerts").text
        )
    assert found == [False, True]


def test_time_that_a_person_takes_raises_no_alarm(world: World, scene: Scene, bob: Caller) -> None:
    member = make_member(world)
    change(scene.admin, bob, answered_by=[member.email])
    question_id = ask(scene.agent, start(scene.ci, scene.agent), bob)
    world.pass_time(3 * 86400)
    person = signed_in(world, member)
    assert "is offline and has" not in read(person, "/overview")
    reply(person, question_id)
    assert "is offline and has" not in read(person, "/overview")
    answer = scene.agent.claim()[0]["answer"]
    assert answer["answered_by"]["email"] == member.email
    assert answer["result"] == {"decision": "accept", "value": "Version 4"}


def test_question_of_a_superseded_event_disappears_and_says_why(
    world: World, scene: Scene, bob: Caller
) -> None:
    person = signed_in(world, member := make_member(world))
    change(scene.admin, bob, answered_by=[member.email])
    question_id = ask(scene.agent, start(scene.ci, scene.agent, supersedes_key="pull"), bob)
    assert question_id in person.get("/questions").text
    scene.publish(supersedes_key="pull")
    assert question_id not in person.get("/questions").text
    assert "was superseded by a newer one" in read(person, f"/questions/{question_id}")


def test_login_that_may_not_claim_is_named_although_a_secret_may(
    world: World, scene: Scene, admin: Browser
) -> None:
    started = device(world, scene.agent.id, requested_scope="agent:main:read", host="laptop")
    admin.get("/device")
    admin.send("/device", user_code=started.user_code)
    admin.send("/device/approve", same="yes")
    poll_device(world, started, scene.agent.id)
    assert "Device login on laptop may not claim in main" in read(
        admin, f"/events/{scene.publish()['event_id']}"
    )


@pytest.mark.parametrize("disabled", ["member", "inbox"])
def test_question_that_nobody_can_answer_needs_attention(
    world: World, scene: Scene, admin: Browser, bob: Caller, disabled: str
) -> None:
    first, last = (make_member(world, email=f"{name}@example.org").email for name in "ab")
    change(scene.admin, bob, answered_by=[first, last])
    question_id = ask(scene.agent, event := start(scene.ci, scene.agent), bob)
    disable_member(world, first)
    assert first not in read(admin, f"/events/{event['event_id']}")
    assert "nobody can answer" not in read(admin, "/overview")
    if disabled == "member":
        disable_member(world, last)
    else:
        step(scene.admin, bob, "disable")
    assert scene.agent.get(f"events/{question_id}").json["waiting_for"] == "access"
    assert "bob has questions that nobody can answer" in read(admin, "/overview")
    remedy = "Nobody can answer" if disabled == "member" else "has enabled the inbox"
    for event_id in (event["event_id"], question_id):
        assert remedy in read(admin, f"/events/{event_id}")


@pytest.mark.all_databases
@pytest.mark.parametrize(
    ("hold", "alert"),
    [
        (lambda s: s.without(GrantedScope.__table__, scope="agent:main:claim"), "may not claim"),
        (lambda s: s.after(step(s.admin, s.agent, "disable")), "may not claim"),
        (lambda s: s.after(step(s.admin, s.agent, "pause")), "is paused"),
        (Scene.abandon, "has questions that nobody can answer"),
        (lambda s: (s.publish(), s.world.pass_time(3700)), "is offline"),
    ],
)
def test_fuller_inboxes_hide_no_alert(
    scene: Scene,
    alice: Caller,
    bob: Caller,
    monkeypatch: pytest.MonkeyPatch,
    hold: Callable[[Scene], Any],
    alert: str,
) -> None:
    monkeypatch.setattr("blueprints.console.overview.MAX_WAITING", 1)
    hold(scene)
    for _ in range(2):
        scene.ci.publish(alice, bob)
    page = read(signed_in(scene.world), "/overview")
    assert "Needs attention 1 " in page
    assert f"worker {alert}" in page


def test_one_agents_callbacks_do_not_hide_those_of_another(world: World, scene: Scene) -> None:
    for number in range(20):
        registered(scene.agent, url=f"{URL}/{number}")
    last = registered(world.agent("acme", "quiet", verbs("main", "read", "claim", "callback")))
    fail = update(Callback).values(status="challenge_failed", challenge_reason="status")
    world.state.database.run(lambda session: session.execute(fail))
    assert last in signed_in(world).get("/overview").text


def test_one_agents_logins_do_not_hide_those_of_another(
    world: World, alice: Caller, bob: Caller, admin: Browser
) -> None:
    add_login(world, bob, age_days=95, idle_days=6)
    for number in range(rules.MAX_ITEMS):
        add_login(world, alice, age_days=91, idle_days=2, host=f"host-{number}")
    assert "A login of bob has ended" in read(admin, "/overview")
