"""Check that every published event is settled while processes are killed with SIGKILL."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from testkit.processes import Process
from testkit.serving import ROOT, environment
from testkit.waiting import wait_until
from tests.acceptance.accounts import Accounts, Credentials, create_accounts
from tests.acceptance.fire_publisher import PROJECT
from tests.acceptance.kill_schedule import KillSchedule
from tests.acceptance.system import SystemUnderTest

LIMIT_SECONDS = 900.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The size of a run. `kills` is the number of kills for each kind of process."""

    events: int = 10_000
    publishers: int = 8
    consumers: int = 8
    agents: int = 4
    kills: Mapping[str, int]


FULL = Load(kills={"consumer": 10, "web worker": 5, "database": 1})
SHORT = Load(
    events=400,
    publishers=3,
    consumers=3,
    agents=2,
    kills={"consumer": 3, "web worker": 1, "database": 1},
)


@dataclass(repr=False)
class Fire:
    """The processes of one run. What they did is in their logs, one JSON line a step."""

    system: SystemUnderTest
    load: Load
    seed: int
    accounts: Accounts = field(init=False)
    publishers: list[Process] = field(default_factory=list)
    consumers: list[Process] = field(default_factory=list)
    starts: int = 0

    @property
    def folder(self) -> Path:
        return self.system.folder

    def begin(self) -> None:
        """Create the clients and start their processes."""
        self.accounts = create_accounts(self.system, PROJECT, self.load.agents)
        names = [agent.client_id for agent in self.accounts.agents]
        for number, share in enumerate(self._shares()):
            words = [f"p{number}", f"{self.seed}-{number}", str(share), *names]
            producer = self.accounts.producer
            self.publishers.append(self._start("fire_publisher", f"p{number}", words, producer))
        for slot in range(self.load.consumers):
            self.consumers.append(self._consumer(slot))

    def kill_consumer(self) -> str:
        """SIGKILL to one, and another in its place; the leases of the dead one end by themselves."""
        slot = self.system.randomly.randrange(self.load.consumers)
        pid = self.consumers[slot].pid
        self.consumers[slot].kill()
        self.consumers[slot] = self._consumer(slot)
        return f"consumer {slot} (pid {pid})"

    def is_done(self, schedule: KillSchedule) -> bool:
        """Perform any kill that is due, and return whether all events are settled."""
        completed = self.system.number("SELECT COUNT(*) FROM restante_agent_inbox WHERE state = 6")
        schedule.due(completed / self.load.events)
        for process in (*self.publishers, *self.consumers):
            if not process.is_running() and process.popen.returncode:
                raise AssertionError(
                    f"The process that writes {process.log.name} crashed:\n{process.tail()}"
                )
        if schedule.plan or any(p.is_running() for p in self.publishers):
            return False
        return completed == len(self.lines("p"))

    def lines(self, kind: str) -> list[dict[str, Any]]:
        """The steps of the publishers ("p") or consumers ("c"); a kill may cut the last line short."""
        return [
            json.loads(line)
            for file in sorted(self.folder.glob(f"{kind}*.jsonl"))
            for line in file.read_text().splitlines(keepends=True)
            if line.endswith("\n")
        ]

    def is_answered(self) -> bool:
        """Return whether the running consumers have read all their responses."""
        for log in (self.folder / f"{p.log.stem}.jsonl" for p in self.consumers):
            lines = (
                [json.loads(line) for line in log.read_text().splitlines()] if log.exists() else []
            )
            sent = [(n["event"], n["generation"]) for n in lines if n["what"] == "acking"]
            told = {
                (n["event"], n["generation"]) for n in lines if n["what"] in ("acked", "refused")
            }
            if not told.issuperset(sent):
                return False
        return True

    def end(self) -> None:
        for process in (*self.publishers, *self.consumers):
            process.kill_group()

    def _consumer(self, slot: int) -> Process:
        self.starts += 1
        name = f"c{slot}-{self.starts}"
        words = [name, f"{self.seed}-{self.starts}"]
        return self._start("fire_consumer", name, words, self._agent_of(slot))

    def _agent_of(self, slot: int) -> Credentials:
        return self.accounts.agents[slot % self.load.agents]

    def _shares(self) -> list[int]:
        each, rest = divmod(self.load.events, self.load.publishers)
        return [each + (number < rest) for number in range(self.load.publishers)]

    def _start(self, module: str, name: str, words: list[str], who: Credentials) -> Process:
        settings = {
            "RESTANTE_URL": self.system.served.url,
            "RESTANTE_CLIENT_ID": who.client_id,
            "RESTANTE_CLIENT_SECRET": who.client_secret,
        }
        return Process(
            [
                sys.executable,
                "-m",
                f"tests.acceptance.{module}",
                self.folder / f"{name}.jsonl",
                *words,
            ],
            log=self.folder / f"{name}.log",
            env=environment("", settings),
            cwd=ROOT,
        )


def burn(system: SystemUnderTest, load: Load, *, seed: int, say: Callable[[str], None]) -> Fire:
    """Run the scenario to completion. fire_ledger.py checks the result."""
    fire = Fire(system, load, seed)
    actions = {
        "consumer": fire.kill_consumer,
        "web worker": system.kill_web_worker,
        "database": system.kill_database,
    }
    schedule = KillSchedule.draw(load.kills, actions, seed=seed, say=say)
    began = time.monotonic()
    try:
        fire.begin()
        wait_until(
            lambda: fire.is_done(schedule),
            "all events to be settled",
            timeout_seconds=LIMIT_SECONDS,
        )
        wait_until(
            fire.is_answered, "the consumers to read their last responses", timeout_seconds=30
        )
    finally:
        fire.end()
    say(f"Published and settled {load.events} events in {time.monotonic() - began:.0f} s.")
    return fire
