"""Post GitHub webhooks to a source, for agents that start offline and are killed while working."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

from restante_agent._internal.http import Request
from restante_agent.errors import RestanteError, StaleClaim
from restante_agent.resources.base import Call
from tests.end_to_end.acceptance.github_bodies import Body
from tests.end_to_end.acceptance.github_sender import GitHubSender
from tests.end_to_end.acceptance.kill_schedule import KillSchedule
from tests.end_to_end.acceptance.offline_agent import OfflineAgent
from tests.end_to_end.acceptance.system import KillableServers
from tests.support.factories import enroll_tenant
from tests.support.waiting import wait_until
from tests.support.world import verbs

LIMIT_SECONDS = 600.0
PROJECT = "github"
AGENTS = 2
REDELIVER_EVERY = 10
POSTING_KILLS = {"web worker": 3, "database": 1}
KILLS = {"agent": 8, "web worker": 4, "database": 1}


@dataclass(repr=False)
class RealInput:
    """One run. `sent`: what was published, by event id."""

    system: KillableServers
    bodies: Sequence[Body]
    say: Callable[[str], None]
    agents: list[OfflineAgent] = field(default_factory=list)
    sent: dict[str, Body] = field(default_factory=dict)
    recipients: dict[str, OfflineAgent] = field(default_factory=dict)
    stale: set[tuple[str, int]] = field(default_factory=set)
    outages: list[int] = field(default_factory=list)

    def set_up(self) -> GitHubSender:
        """Create the offline agents and a source for them, which orders events by repository."""
        served = self.system.served
        tenant = enroll_tenant(served.database, PROJECT, name="acceptance")
        for number in range(AGENTS):
            member = tenant.agent(*verbs(PROJECT, "read", "claim"), name=f"agent-{number}")
            folder = self.system.folder / f"agent-{number}"
            self.agents.append(OfflineAgent(member, served.url, folder))
        source = served.command.json(
            *("source", "create", "--tenant", "acceptance", "--name", "github"),
            *("--scheme", "github", "--project", PROJECT),
            *("--ordering-key-pointer", "/repository/full_name"),
            *(f"--recipient={agent.id}" for agent in self.agents),
        )
        return GitHubSender(f"{served.url}/in/{source['source_id']}", source["secret"])

    def post(self, sender: GitHubSender, kills: KillSchedule) -> None:
        """Post all bodies while processes are killed, and then some of them again."""
        deliveries = [*self.bodies, *self.bodies[::REDELIVER_EVERY]]
        with ThreadPoolExecutor(1) as pool:
            sending = pool.submit(sender.deliver_all, deliveries)

            def is_sent() -> bool:
                kills.due(sender.delivered / len(deliveries))
                return sending.done() and (sending.exception() is not None or not kills.plan)

            wait_until(is_sent, "all deliveries to be answered", timeout_seconds=LIMIT_SECONDS)
            sending.result()
        self.say(
            f"Posted {len(self.bodies)} signed GitHub webhooks for {AGENTS} offline agents. "
            f"Redelivered {sender.failures} after a failure, and "
            f"{len(deliveries) - len(self.bodies)} on purpose."
        )

    def check_stored(self) -> None:
        """Check that each inbox has each distinct body once, byte for byte and in order.

        GitHub signs only the body, so a source treats identical bodies as one delivery. Many
        examples are the same in several editions of GitHub.
        """
        distinct = list({body.text: body for body in self.bodies}.values())
        for agent in self.agents:
            text, events = self._read_inbox(agent)
            assert len(events) == len(distinct), f"{len(distinct)} bodies, {len(events)} events"
            for event, body in zip(events, distinct, strict=True):
                assert (event["type"], event["payload"]) == (f"github.{body.name}", body.payload)
                assert b'"payload":' + body.text in text, f"Stored differently: {body.text[:80]!r}"
                self.sent[event["event_id"]] = body
                self.recipients[event["event_id"]] = agent
        self.say(f"Each inbox has one event for each of the {len(distinct)} distinct bodies.")

    def is_done(self, schedule: KillSchedule) -> bool:
        """Perform due kills and stale acks, and return whether all events are completed."""
        completed = self.system.number("SELECT COUNT(*) FROM restante_agent_inbox WHERE state = 6")
        schedule.due(completed / len(self.sent))
        self.haunt()
        for agent in self.agents:
            if agent.process is not None and not agent.process.is_running():
                raise AssertionError(
                    f"Agent {agent.id} exited unexpectedly:\n{agent.process.tail()}"
                )
        return completed == len(self.sent) and not schedule.plan

    def haunt(self) -> None:
        """Ack with the outdated generations of killed agents. Each ack must be rejected."""
        rows = self.system.rows("SELECT event_id, claim_generation FROM restante_agent_inbox")
        present = {f"evt_{row.event_id.hex()}": row.claim_generation for row in rows}
        for agent in self.agents:
            for run in agent.runs():
                claim = run["event"], run["generation"]
                if claim in self.stale or present[run["event"]] <= run["generation"]:
                    continue
                try:
                    agent.client.ack(*claim)
                except StaleClaim:
                    self.stale.add(claim)
                except RestanteError as error:
                    self.say(f"A test ack with a stale claim failed and will be retried: {error}")
                else:
                    raise AssertionError(
                        f"The server accepted an ack with the stale claim {claim}."
                    )

    def kill_agent(self) -> str:
        return self.system.randomly.choice(self.agents).kill()

    def kill_database(self) -> str:
        struck = self.system.kill_database()
        self.outages.append(time.monotonic_ns())
        return struck

    def leave(self) -> None:
        """Stop the agents gracefully with SIGTERM."""
        for agent in self.agents:
            assert agent.process is not None
            wait_until(agent.is_connected, "the restarted agent to reconnect", timeout_seconds=60)
            code = agent.process.stop(timeout_seconds=60)
            assert code == 0, (
                f"`restante-agent listen` exited with code {code}:\n{agent.process.tail()}"
            )

    def end(self) -> None:
        for agent in self.agents:
            agent.client.close()
            if agent.process is not None:
                agent.process.kill_group()

    def _read_inbox(self, agent: OfflineAgent) -> tuple[bytes, list[dict[str, Any]]]:
        """Return the raw text of the inbox's pages, and their events."""
        path, pages, events, cursor = f"/api/v1/agents/{agent.id}/inbox", b"", [], 0
        while True:
            query = {"after_cursor": str(cursor), "limit": "1000"}
            text = agent.client.perform(
                Call(Request(method="GET", path=path, query=query), lambda answer: answer.content)
            )
            page = json.loads(text)
            pages, cursor = pages + text, page["next_cursor"]
            events += page["events"]
            if not page["has_more"]:
                return pages, events


def deliver(
    system: KillableServers,
    bodies: Sequence[Body],
    *,
    seed: int,
    say: Callable[[str], None],
    posting_kills: dict[str, int] | None = None,
    kills: dict[str, int] | None = None,
) -> RealInput:
    """Run the scenario to completion. github_demo_checks.py checks the result."""
    run = RealInput(system, bodies, say)
    actions = {
        "agent": run.kill_agent,
        "web worker": system.kill_web_worker,
        "database": run.kill_database,
    }
    schedule = KillSchedule.draw(kills or KILLS, actions, seed=seed, say=say)
    try:
        while_posting = KillSchedule.draw(
            posting_kills or POSTING_KILLS, actions, seed=seed, say=say
        )
        run.post(run.set_up(), while_posting)
        run.check_stored()
        for agent in run.agents:
            agent.start_listener()
        wait_until(
            lambda: run.is_done(schedule),
            "all events to be completed",
            timeout_seconds=LIMIT_SECONDS,
        )
        run.leave()
        run.haunt()
        return run
    finally:
        run.end()
