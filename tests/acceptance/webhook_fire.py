"""Deliver webhooks while relays, receivers and the database are killed."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trustme
from sqlalchemy import delete, select

from restante.audit.entries import IN_PROCESS
from restante.egress.policy import Policy, parse_allowlist
from restante.errors import OutcomeUnknown, Overloaded
from restante.lifecycle import State
from restante.session import Session
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.inbox import agent_inbox
from restante.storage.tables.webhooks import callback, callback_challenge
from restante.storage.transaction import Database
from restante.webhooks import registration
from restante.webhooks.callbacks import Callback, CallbackTransition, Status
from testkit.factories import AgentInbox, make_tenant
from testkit.serving import environment
from testkit.waiting import wait_until
from tests.acceptance.kill_schedule import KillSchedule
from tests.acceptance.webhook_receiver import NAME, Arrival, Receiver, path_of
from tests.acceptance.webhook_relays import Relays
from tests.restante.webhooks.fakes import VERBS, Hooks

RECEIVER_DOWN_SECONDS = 0.3
LIMIT_SECONDS = 1800.0
BATCH = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The size of a run. `ended` callbacks are removed or rejected during it."""

    events: int
    agents: int
    receivers: int
    relays: int
    ended: int
    kills: Mapping[str, int]


SHORT = Load(
    events=100, agents=5, receivers=2, relays=2, ended=2, kills={"relay": 1, "receiver": 1}
)
FULL = Load(
    events=6_000,  # 5,000 of them to the agents whose callbacks stay
    agents=24,
    receivers=3,
    relays=3,
    ended=4,
    kills={"relay": 10, "receiver": 10, "database": 1},
)


@dataclass
class Held:
    """The claims that a callback held when it was ended. They may still be delivered."""

    path: str
    claims: set[tuple[str, int]]
    number: int


@dataclass(repr=False)
class WebhookFire:
    """The processes of one run, and what receivers saw."""

    database: Database
    url: str
    folder: Path
    load: Load
    seed: int
    arrivals: list[Arrival] = field(default_factory=list)
    ends: list[Held] = field(default_factory=list)
    relays: Relays = field(init=False)
    inbox: list[tuple[AgentInbox, Callback]] = field(default_factory=list)
    published: dict[str, Callback] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._randomly = random.Random(self.seed)
        authority = trustme.CA()
        authority.cert_pem.write_to_path(str(self.folder / "ca.pem"))
        self.receivers = [Receiver(authority, self.arrivals) for _ in range(self.load.receivers)]
        self._allowed = ",".join(f"{NAME}:{receiver.port}" for receiver in self.receivers)
        settings = {
            "RESTANTE_EGRESS_ALLOW": self._allowed,
            "RESTANTE_EGRESS_CA_FILE": str(self.folder / "ca.pem"),
        }
        self.relays = Relays(environment(self.url, settings), self.folder, self.load.relays)
        for receiver in self.receivers:
            receiver.before_answer = self.relays.freeze
            receiver.after_answer = self.relays.kill_frozen

    def begin(self) -> None:
        """Agents with active callbacks, and the relays."""
        policy = Policy(allowlist=parse_allowlist(self._allowed))
        hooks = Hooks(self.database, policy=policy)  # challenged by what touches no network
        tenants = [make_tenant(self.database) for _ in range(3)]
        for number in range(self.load.agents):
            box = tenants[number % 3].agent(verbs=VERBS)
            port = self.receivers[number % self.load.receivers].port
            one = hooks.active(box, url=f"https://{NAME}:{port}/{number}")
            self.inbox.append((box, one))
            self._run(lambda s: s.execute(delete(callback_challenge)))
        self._hooks = hooks
        self.relays.follow()

    def publish(self, count: int) -> None:
        """Publish `count` events round-robin, retrying with idempotency keys."""
        for _ in range(0, count, BATCH):
            box, one = self.inbox[len(self.published) // BATCH % len(self.inbox)]
            keys = [f"k{len(self.published) + i}" for i in range(BATCH)]
            events = [box.publication(idempotency_key=key, max_attempts=100) for key in keys]
            made = self._patiently(lambda b=box, e=events: b.publish_many(e))  # type: ignore[misc]  # bound now
            self.published |= {encode_id(Prefix.EVENT, event.event_id): one for event in made}

    def kill_relay(self) -> str:
        """Kill the next delivering relay between the receiver's 200 and its ack."""
        self.relays.wanted += 1
        box, one = self.inbox[-1]  # so that there is a next one
        event = self._patiently(lambda: box.publish(max_attempts=100))
        self.published[encode_id(Prefix.EVENT, event.event_id)] = one
        return "a relay (during its next delivery)"

    def kill_receiver(self) -> str:
        receiver = self._randomly.choice(self.receivers)
        receiver.kill()
        time.sleep(RECEIVER_DOWN_SECONDS)
        receiver.start()
        return f"the receiver on port {receiver.port}"

    def end_callbacks(self) -> str:
        """Remove one, reject the next, and so on; events for their agents still come."""
        for number in range(self.load.ended):
            box, one = self.inbox[number]
            step = CallbackTransition.REMOVE if number % 2 else CallbackTransition.REJECT
            self.ends.append(self._patiently(lambda b=box, o=one, s=step: self._end(b, o, s)))  # type: ignore[misc]  # bound now
        return f"{self.load.ended} webhooks (deleted or rejected)"

    def is_done(self, schedule: KillSchedule) -> bool:
        """Perform due kills, resume callbacks, and return whether all is delivered."""
        schedule.due(self._progress())
        self.relays.follow()
        for one in self._patiently(self._suspended):
            self._patiently(lambda o=one: self._hooks.decide(o, CallbackTransition.RESUME))  # type: ignore[misc]  # bound now
        left = self._patiently(self._unfinished)
        return not schedule.plan and not self.relays.wanted and left == 0

    def end(self) -> None:
        self.relays.end()
        for receiver in self.receivers:
            receiver.kill()

    def _end(self, box: AgentInbox, one: Callback, step: CallbackTransition) -> Held:
        """End it, and look which claims it held as of that commit."""

        def work(session: Session) -> set[tuple[str, int]]:
            if step is CallbackTransition.REMOVE:
                registration.remove(session, box.agent, one.id, audit=IN_PROCESS)
            else:
                self._hooks.decide_in(session, one, step)
            held = select(agent_inbox.c.event_id, agent_inbox.c.claim_generation).where(
                agent_inbox.c.recipient_id == box.id, agent_inbox.c.state == State.CLAIMED.value
            )
            rows = session.execute(held)
            return {(encode_id(Prefix.EVENT, row[0]), row[1]) for row in rows}

        claims = self._run(work)
        return Held(path_of(one), claims, time.monotonic_ns())

    def _progress(self) -> float:
        """Return the delivered fraction of the events for surviving callbacks."""
        stays = {path_of(one) for _, one in self.inbox[self.load.ended :]}
        come = {one.message_id for one in self.arrivals if one.path in stays}
        share = len(stays) / self.load.agents
        return len(come) / (self.load.events * share)

    def _suspended(self) -> list[Callback]:
        query = select(callback.c.callback_id).where(callback.c.status == Status.SUSPENDED.value)
        ids = set(self._run(lambda s: list(s.execute(query).scalars())))
        return [one for _, one in self.inbox if one.id in ids]

    def _unfinished(self) -> int:
        """Events of callbacks that are there which are not completed yet."""
        boxes = [box.id for box, _ in self.inbox[self.load.ended :]]
        query = select(agent_inbox.c.event_id).where(
            agent_inbox.c.recipient_id.in_(boxes), agent_inbox.c.state != State.COMPLETED.value
        )
        return len(self._run(lambda s: s.execute(query).all()))

    def _run(self, work: Callable[[Session], Any]) -> Any:
        return self.database.run(work)

    def _patiently(self, work: Callable[[], Any]) -> Any:
        """Retry `work` during a database outage."""
        end = time.monotonic() + 60
        while True:
            try:
                return work()
            except (Overloaded, OutcomeUnknown):
                if time.monotonic() > end:
                    raise
                time.sleep(0.2)


def burn(
    fire: WebhookFire,
    *,
    say: Callable[[str], None],
    limit_seconds: float,
    others: Mapping[str, Callable[[], str]] | None = None,
) -> WebhookFire:
    """Run the scenario to completion. webhook_ledger.py checks the result."""
    actions = {
        "relay": fire.kill_relay,
        "receiver": fire.kill_receiver,
        "end": fire.end_callbacks,
        **(others or {}),
    }
    plan = {**fire.load.kills, "end": 1}
    schedule = KillSchedule.draw(plan, actions, seed=fire.seed, say=say)
    try:
        fire.begin()
        publisher = threading.Thread(target=fire.publish, args=(fire.load.events,), daemon=True)
        publisher.start()
        wait_until(
            lambda: fire.is_done(schedule) and not publisher.is_alive(),
            "all events to be delivered",
            timeout_seconds=limit_seconds,
        )
    finally:
        fire.end()
    return fire


def group_by_event(arrivals: Sequence[Arrival]) -> dict[str, list[Arrival]]:
    """The deliveries of each event, in order."""
    found: dict[str, list[Arrival]] = {}
    for one in arrivals:
        found.setdefault(one.told["event_id"], []).append(one)
    return found
