"""Fail over to an asynchronous replica under load, first without loss and then with loss.

This is the last phase of `make chaos` on MariaDB and MySQL. It has its own servers and rules,
because the main checker must never tolerate a lost commit. Run it alone with
`make chaos BACKEND=mariadb CHAOS_ARGS=--only-failover`.

Two hosts serve one database address. The rounds alternate:

- The replica has caught up when it is promoted. No commit may be lost, and no epoch may change.
- Replication stops a moment before the primary is killed. The hosts must refuse requests until
  `restante db restored` has run. Only the commits of that moment may be missing.
"""

from __future__ import annotations

import random
import shutil
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPException
from pathlib import Path
from typing import Any

from restante.lifecycle import State
from tests.end_to_end.acceptance.seeds import say
from tests.simulations.chaos.checker import Violation
from tests.simulations.chaos.proxy import Proxy
from tests.simulations.chaos.system import BROKEN, node_settings
from tests.support.databases.replication import (
    promote,
    replicate,
    start_replicable,
    wait_until_caught_up,
)
from tests.support.databases.servers import DatabaseServer
from tests.support.deployment import Deployment
from tests.support.ports import free_port
from tests.support.serving import LiveServer, RestanteCommand, UnforkedServer
from tests.support.waiting import wait_until
from tests.support.world import Caller

DATABASE = "restante"
WAIT_SECONDS = 60.0
NOTICE_SECONDS = 20.0
"""How long an idle host may take to report a loss. It is generous, for a machine under load."""


@dataclass
class Replicated:
    """A primary and its replica behind one address, which `url` uses."""

    primary: DatabaseServer
    replica: DatabaseServer
    address: Proxy

    @property
    def url(self) -> str:
        return f"mysql+pymysql://app@127.0.0.1:{self.address.port}/{DATABASE}"

    def stop_replication(self) -> None:
        """Let the replica catch up, and keep all later commits from it."""
        wait_until_caught_up(self.primary, self.replica)
        self.replica.execute("STOP REPLICA")

    def switch(self) -> None:
        """Point the address at the other server, and break the open connections."""
        self.primary, self.replica = self.replica, self.primary
        self.address.target = self.primary.port
        self.address.cut()

    def switch_without_loss(self) -> None:
        """Promote the replica once it has caught up, and make the old primary follow it."""
        self.primary.execute("SET GLOBAL read_only = 1")
        self.stop_replication()
        self.switch()
        replicate(self.primary, self.replica)
        promote(self.primary)

    def fail_over(self) -> None:
        """Kill the primary and promote the replica as it is."""
        self.primary.kill()
        promote(self.replica)
        self.switch()

    def rebuild_replica(self) -> None:
        """Replace the killed server with a copy of the primary, which restarts for that."""
        self.address.target = free_port()  # Nothing may commit before replication starts.
        self.primary.stop()
        data = self.replica.folder / "data"
        shutil.rmtree(data)
        shutil.copytree(
            self.primary.folder / "data", data, ignore=shutil.ignore_patterns("auto.cnf")
        )
        self.primary.launch()
        self.replica.launch()
        replicate(self.primary, self.replica)
        self.address.target = self.primary.port


@contextmanager
def replicated(kind: str, folder: Path) -> Iterator[Replicated]:
    """Start two servers with an empty database, or raise Unavailable."""
    with ExitStack() as stack:
        servers = []
        for server_id in (1, 2):
            servers.append(start_replicable(kind, folder / f"{kind}-{server_id}", server_id))
            stack.callback(servers[-1].kill)
        primary, replica = servers
        replicate(primary, replica)
        primary.create_database(DATABASE)
        for host in ("localhost", "%"):  # Unlike root, this user is subject to `read_only`.
            primary.execute(f"CREATE USER 'app'@'{host}'")
            primary.execute(f"GRANT ALL ON {DATABASE}.* TO 'app'@'{host}'")
        address = Proxy(primary.port)
        stack.callback(address.close)
        yield Replicated(primary, replica, address)


@dataclass(frozen=True, slots=True)
class Accepted:
    """A successful publish, claim or ack. `number` is its sequence number or claim generation."""

    verb: str
    event_id: str
    number: int
    answered_at: float


@dataclass
class History:
    """The responses of a run, and the periods in which the replica received no commits."""

    accepted: list[Accepted] = field(default_factory=list)
    server_errors: list[str] = field(default_factory=list)
    lost_periods: list[tuple[float, float]] = field(default_factory=list)

    def violations(self, statuses: Mapping[str, str]) -> Iterator[Violation]:
        """Check the responses against the final status of each event."""
        owners: dict[object, Accepted] = {}
        for one in self.accepted:
            if one.verb == "publish" and owners.setdefault(one.number, one) is not one:
                yield Violation("sequence_unique", f"Sequence {one.number} was issued twice.")
            claim = one.event_id, one.number
            if one.verb == "claim" and owners.setdefault(claim, one) is not one:
                yield Violation("generations_unique", f"Claim {claim} was issued twice.")
            status = statuses.get(one.event_id)
            is_missing = status is None or (one.verb == "ack" and status != "completed")
            if is_missing and not any(a <= one.answered_at <= b for a, b in self.lost_periods):
                yield Violation(
                    "nothing_lost", f"The {one.verb} of {one.event_id} had reached the replica."
                )
        for detail in self.server_errors:
            yield Violation("no_server_errors", detail)


class FailoverRun:
    """A producer and a consumer on the first host, and an idle second host."""

    def __init__(
        self, servers: Replicated, deployment: Deployment, hosts: list[LiveServer], seed: int
    ) -> None:
        self.history = History()
        self.found: list[Violation] = []
        self._servers, self._deployment, self._hosts = servers, deployment, hosts
        self._draw = random.Random(f"{seed} failover")

    def promote_current_replica(self) -> None:
        """Fail over without loss."""
        epoch = self._state()["epoch"]
        with self._load():
            self._wait_for_progress()
            self._servers.switch_without_loss()
            if not self._within(WAIT_SECONDS, self._is_served):
                self._report("no_false_alarm", "A failover without loss stopped the service.")
                return
            self._wait_for_progress()
        if self._state()["epoch"] != epoch:
            self._report("no_false_alarm", "A failover without loss changed the epoch.")

    def promote_lagging_replica(self) -> None:
        """Fail over with loss, and recover."""
        before = self._state()
        with self._load():
            self._wait_for_progress()
            lost_from = time.monotonic()
            self._servers.stop_replication()
            self._wait_for_progress()
            self._servers.fail_over()
            is_noticed = self._within(NOTICE_SECONDS, self._is_refused)
        self.history.lost_periods.append((lost_from, time.monotonic()))
        if not is_noticed:
            self._report("loss_noticed", "A host kept serving after commits were lost.")
            return
        self._hosts[0].command.text("db", "restored")
        if not self._within(WAIT_SECONDS, self._is_served):
            self._report("recovers", "A host did not recover after `restante db restored`.")
            return
        cursor = f"after_cursor={before['cursor']}&epoch={before['epoch']}"
        response = self._deployment.agent.get(f"A/inbox?{cursor}")
        if (response.status_code, response.json.get("reason")) != (410, "epoch"):
            self._report("new_epoch", f"A reader with the old epoch got {response.status_code}.")

    def rebuild_replica(self) -> None:
        """Replace the lost server. The primary's restart must not raise an alarm."""
        self._servers.rebuild_replica()
        if not self._within(WAIT_SECONDS, self._is_served):
            self._report("no_false_alarm", "A restart of the database stopped the service.")

    def check(self) -> list[Violation]:
        """Return all violations."""
        rows = self._servers.primary.execute(
            f"SELECT LOWER(HEX(event_id)), state FROM {DATABASE}.restante_agent_inbox"
        )
        statuses = {f"evt_{key}": State(int(str(state))).name.lower() for key, state in rows}
        return [*self.found, *self.history.violations(statuses)]

    @contextmanager
    def _load(self) -> Iterator[None]:
        self._deployment.renew_tokens()  # A long run outlasts them.
        stop = threading.Event()

        def repeat(step: Callable[[], None]) -> None:
            while not stop.wait(0.02):
                with suppress(OSError, HTTPException):
                    step()

        steps = (self._publish, self._publish, self._consume)
        threads = [threading.Thread(target=repeat, args=[step]) for step in steps]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.join()

    def _publish(self) -> None:
        deployment = self._deployment
        response = self._post("events", deployment.producer, deployment.build_event())
        for event in (response or {}).get("events", ()):
            self._accept("publish", event["event_id"], event["sequence_number"])

    def _consume(self) -> None:
        deployment = self._deployment
        response = self._post("A/inbox/claim", deployment.agent, {"limit": 3})
        for event in (response or {}).get("events", ()):
            event_id, generation = event["event_id"], event["claim_generation"]
            self._accept("claim", event_id, generation)
            path = f"A/inbox/{event_id}/ack"
            if self._post(path, deployment.agent, {"claim_generation": generation}) is not None:
                self._accept("ack", event_id, generation)

    def _post(self, path: str, caller: Caller, body: object) -> dict[str, Any] | None:
        response = caller.post(path, body)
        if response.status_code == 500:
            self.history.server_errors.append(f"{caller.address(path)} returned 500.")
        return response.json if response.status_code < 300 else None

    def _accept(self, verb: str, event_id: str, number: int) -> None:
        self.history.accepted.append(Accepted(verb, event_id, number, time.monotonic()))

    def _state(self) -> dict[str, Any]:
        agent = self._deployment.agent
        return wait_until(
            lambda: (response := agent.get("A/state")).status_code == 200 and response.json,
            "the state of the inbox",
            timeout_seconds=WAIT_SECONDS,
        )

    def _wait_for_progress(self) -> None:
        # Each client may still deliver one earlier response, which for a claim has three events.
        goal = len(self.history.accepted) + self._draw.randint(6, 60)
        wait_until(
            lambda: len(self.history.accepted) >= goal,
            "the clients to make progress",
            timeout_seconds=WAIT_SECONDS,
        )

    def _readiness(self) -> set[str]:
        return {host.client.get("/health/ready").json["status"] for host in self._hosts}

    def _is_served(self) -> bool:
        return self._readiness() == {"ready"}

    def _is_refused(self) -> bool:
        return self._readiness() == {"commits_lost"}

    def _within(self, seconds: float, is_so: Callable[[], bool]) -> bool:
        try:
            wait_until(is_so, "the hosts", timeout_seconds=seconds)
        except AssertionError:
            return False
        return True

    def _report(self, rule: str, detail: str) -> None:
        self.found.append(Violation(rule, detail))


def run_failovers(
    kind: str, folder: Path, *, seed: int, rounds: int, broken: str | None = None
) -> list[Violation]:
    """Run `rounds` failovers of each kind, and return the violations."""
    settings = {"RESTANTE_PUBLIC_URL": "http://127.0.0.1"}
    if broken:
        settings |= {"CHAOS_BROKEN": broken, "PYTHONPATH": str(BROKEN)}
    with ExitStack() as stack:
        servers = stack.enter_context(replicated(kind, folder))
        RestanteCommand(servers.url, settings=node_settings(settings, folder, 0)).upgrade()
        hosts: list[LiveServer] = []
        for number, workers in enumerate((2, 1)):
            host_settings = node_settings(settings, folder, number)
            log = folder / f"serve-{number}.log"
            host = UnforkedServer(servers.url, log=log, workers=workers, settings=host_settings)
            hosts.append(stack.enter_context(host))
        run = FailoverRun(servers, Deployment(hosts[0]), hosts, seed)
        steps = [run.promote_current_replica, run.promote_lagging_replica, run.rebuild_replica]
        for step in (steps * rounds)[:-1]:
            if not run.found:
                say(f"Replication: {step.__name__.replace('_', ' ')}")
                step()
        say(
            f"Failovers with loss: {len(run.history.lost_periods)}. Accepted publishes, claims "
            f"and acks: {len(run.history.accepted)}"
        )
        return run.check()
