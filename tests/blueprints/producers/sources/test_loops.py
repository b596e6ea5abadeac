"""A loop between an agent and a provider stops, and other traffic needs no person."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import make_member, signed_in
from tests.blueprints.support.sources import SECRET, SourceSender, build_body, create_sender
from tests.support.world import Caller, World

pytestmark = pytest.mark.usefixtures("stopped_clock")


@dataclass
class Conversation:
    """A provider and an agent, with the IDs of the events that were delivered and handled."""

    sender: SourceSender
    agent: Caller
    delivered: list[str] = field(default_factory=list)
    handled: list[str] = field(default_factory=list)

    def deliver(self, count: int = 1, issue: int = 1) -> None:
        for _ in range(count):
            body = build_body(
                len(self.delivered), issue={"number": issue}, repository={"full_name": "acme/shop"}
            )
            self.delivered += self.sender.send(body).json["event_ids"]

    def wait(self, seconds: float) -> None:
        self.sender.world.pass_time(seconds)

    def handle(self, *, seconds: float = 0, replies: int = 0, **ack: Any) -> bool:
        """Handle one event, if there is one."""
        for event in self.agent.claim(limit=1, lease_seconds=3600):
            self.wait(seconds)
            self.deliver(replies)
            ack["claim_generation"] = event["claim_generation"]
            assert self.agent.post(f"A/inbox/{event['event_id']}/ack", ack).status_code == 200
            self.handled.append(event["event_id"])
            return True
        return False

    def list_quarantined(self) -> list[str]:
        events = self.agent.get("A/inbox?limit=100").json["events"]
        return [event["event_id"] for event in events if event["status"] == "quarantined"]


@pytest.fixture
def talk(world: World, alice: Caller) -> Conversation:
    return Conversation(create_sender(world), alice)


@pytest.mark.all_databases
@pytest.mark.usefixtures("database")
def test_loop_ends_in_quarantine_and_the_console_says_why(world: World, talk: Conversation) -> None:
    talk.deliver()
    while talk.handle(replies=1):
        assert len(talk.handled) <= 60
    member = make_member(world, role=Role.TENANT_ADMIN)
    for path in (f"/events/{talk.delivered[-1]}", f"/inboxes/{talk.agent.id}"):
        assert "its own messages" in signed_in(world, member).get(path).text
    for _ in range(20):
        if not talk.handle(replies=1):
            talk.wait(1200)
    assert 50 <= len(talk.handled) <= 60
    assert talk.handled + talk.list_quarantined() == talk.delivered
    browser = signed_in(world, member)
    for path in (f"/events/{talk.delivered[-1]}", f"/sources/{talk.sender.source_id}"):
        assert "its own messages" in browser.get(path).text
    talk.deliver()  # A person writes again.
    assert talk.handle()


@pytest.mark.long_simulation(reason="simulates hundreds of deliveries")
@pytest.mark.parametrize(
    ("run", "lag", "asleep", "loops"),
    [(3000, 0, 0, 1), (1, 600, 0, 1), (1, 1, 86_400, 1), (5, 2, 0, 2)],
)
def test_slow_loop_stops(talk: Conversation, run: int, lag: int, asleep: int, loops: int) -> None:
    talk.deliver(loops)
    for _ in range(70):
        if talk.handle(seconds=run):
            talk.wait(lag)
            talk.deliver()
            talk.wait(asleep)
        else:
            talk.wait(86_400)
    assert len(talk.handled) <= 60
    assert talk.handled + talk.list_quarantined() == talk.delivered


@pytest.mark.long_simulation(reason="simulates hundreds of deliveries")
def test_loop_with_two_replies_per_run_stops(talk: Conversation) -> None:
    talk.deliver()
    for _ in range(4):
        while talk.handle(seconds=2, replies=2):
            assert len(talk.handled) < 220
        talk.wait(86_400)
    assert not talk.handle()


@pytest.mark.long_simulation(reason="simulates hundreds of deliveries")
@pytest.mark.parametrize(
    ("gap", "per_run", "count"), [(0.1, 1, 200), (1, 2, 150), (400, 1, 120), (5, 1, 51)]
)
def test_busy_source_is_handled_in_order(
    talk: Conversation, gap: float, per_run: int, count: int
) -> None:
    for _ in range(count):
        talk.deliver(per_run)
        talk.handle()
        talk.wait(gap)
    talk.wait(600)
    while talk.handle():
        pass
    assert talk.handled == talk.delivered


@pytest.mark.long_simulation(reason="simulates hundreds of deliveries")
@pytest.mark.parametrize("gap", [30, 45])
def test_source_that_slows_down_is_no_loop(talk: Conversation, gap: int) -> None:
    for seconds in [0.3] * 55 + [gap] * 6:
        talk.deliver()
        for _ in range(3):
            while talk.handle():
                pass
            talk.wait(seconds / 3)
    assert not talk.list_quarantined()


@pytest.mark.long_simulation(reason="simulates a long conversation")
def test_late_second_reply_does_not_hide_a_loop(talk: Conversation) -> None:
    talk.deliver()
    for _ in range(8):
        runs = sum(talk.handle(replies=1) for _ in range(10))
        talk.wait(10)
        talk.deliver(runs)
    assert len(talk.handled) <= 60


@pytest.mark.long_simulation(reason="simulates a long conversation")
def test_single_deliveries_after_a_burst_are_no_loop(talk: Conversation) -> None:
    for _ in range(51):
        talk.deliver()
        talk.handle()
    for _ in range(4):
        talk.wait(400)
        talk.handle()
        talk.wait(400)
        talk.deliver()
    assert not talk.list_quarantined()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["offline", "hourly", "skipped", "allowed", "other issues"])
def test_other_traffic_is_never_delayed(world: World, alice: Caller, kind: str) -> None:
    talk = Conversation(create_sender(world, ordering_key_pointer="/repository/full_name"), alice)
    if kind == "allowed":
        talk.sender.update(allow_loops=True)
    talk.deliver(70 if kind == "offline" else 0)
    for number in range(70):
        talk.deliver(kind != "offline", issue=number if kind == "other issues" else 1)
        assert talk.handle(run={"skipped": kind == "skipped"})
        talk.wait(3600 if kind == "hourly" else 1)


@pytest.mark.parametrize(
    ("scheme", "pointer"),
    [("stripe", None), ("stripe", "/groupKey"), ("github", None), ("alertmanager", None)],
)
def test_steady_deliveries_about_no_issue_are_never_delayed(
    world: World, alice: Caller, scheme: str, pointer: str | None
) -> None:
    talk = Conversation(create_sender(world, scheme, ordering_key_pointer=pointer), alice)
    for number in range(55):
        body = build_body(number, groupKey="disks", status="firing")
        talk.sender.deliver(body, {"Authorization": SECRET})
        assert talk.handle()
        talk.wait(5)
