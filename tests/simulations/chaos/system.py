"""Run the database, web nodes, maintenance process and clients of a chaos test.

Clients reach each web node through a proxy (`web_proxies`), and the servers reach the database through
those of `storage`. Only processes that were started here receive signals.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, field
from datetime import timedelta
from pathlib import Path

from sqlalchemy import text

from restante.accounts.enrollment import EnrolledClient
from restante.ids import Prefix, encode_id
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from tests.simulations.chaos.clocks import off_by
from tests.simulations.chaos.database_state import DatabaseState, read_database_state
from tests.simulations.chaos.disk import small
from tests.simulations.chaos.history import Call, calls, read_lines
from tests.simulations.chaos.producer import PROJECT
from tests.simulations.chaos.proxy import Proxy
from tests.simulations.chaos.storage import Storage, start_storage
from tests.simulations.chaos.webhooks import Receiver, Webhooks
from tests.support.databases.per_worker import inspection_engine
from tests.support.databases.servers import DatabaseServer
from tests.support.factories import enroll_tenant
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.serving import (
    RESTANTE,
    LiveServer,
    RestanteCommand,
    UnforkedServer,
    environment,
    scratch,
)
from tests.support.world import verbs

DATABASE = "restante"
RETENTION_SECONDS = 5
SETTINGS = {
    "RESTANTE_RETENTION_DAYS": f"{RETENTION_SECONDS / 86_400:.8f}",
    "RESTANTE_RETENTION_UNSETTLED": "keep",
    "RESTANTE_HEARTBEAT_SECONDS": "5",
    "RESTANTE_MAX_PENDING": "200",  # Low enough that publishes also take the path that counts.
}
AGENT_VERBS = ("read", "claim", "publish", "memory")
SERVICE_SCOPES = (
    "tenant:events:publish",
    "tenant:events:cancel",
    "tenant:quarantine:read",
    "tenant:quarantine:write",
)
BROKEN = Path(__file__).parent / "broken"


@dataclass(frozen=True, slots=True)
class ChaosWorkload:
    """The clients of a run. There is also one operator.

    Attributes:
        connections: Simultaneous requests of each producer.
        gap_seconds: The longest pause between two rounds of a producer.
        slow_share: The share of events that a consumer holds until about the end of their lease.
        webhooks: Additional agents, which get their events through a webhook.

    """

    producers: int = 2
    connections: int = 4
    gap_seconds: float = 1.6
    agents: int = 2
    consumers: int = 4
    slow_share: float = 0.1
    readers: int = 2
    webhooks: int = 2


@dataclass(frozen=True, slots=True)
class WorkloadAccounts:
    agents: list[EnrolledClient]
    producer: EnrolledClient


def create_clients(database: Database, workload: ChaosWorkload) -> WorkloadAccounts:
    """Create the tenant, the agents and the service with the scopes that the clients need."""
    tenant, grants = enroll_tenant(database, PROJECT), verbs(PROJECT, *AGENT_VERBS, "callback")
    agents = [tenant.agent(*grants) for _ in range(workload.agents + workload.webhooks)]
    return WorkloadAccounts(agents, tenant.service(*SERVICE_SCOPES))


@dataclass(repr=False)
class SystemUnderTest:
    """One run's processes."""

    backend: str
    folder: Path
    seed: int
    workload: ChaosWorkload
    storage: Storage
    nodes: list[LiveServer]
    web_proxies: list[Proxy]
    env: Mapping[str, str]
    accounts: WorkloadAccounts
    webhooks: Webhooks
    maintainer: Process = field(init=False)
    clients: dict[str, Process] = field(default_factory=dict)
    starts: int = 0
    snapshot: ExitStack = field(default_factory=ExitStack)

    @property
    def stop_file(self) -> Path:
        """Producers exit when this file exists."""
        return self.folder / "stop"

    def begin(self) -> None:
        """Start the clients."""
        for number in range(self.workload.producers):
            self.start_client(f"producer-{number}")
        for number in range(self.workload.consumers):
            self.start_client(f"consumer-{number}")
        for number in range(self.workload.readers):
            self.start_client(f"reader-{number}")
        self.start_client("operator-0")

    def assert_clients_running(self) -> None:
        """Fail if a client has exited by itself."""
        for name, client in self.clients.items():
            assert client.is_running(), f"Client {name} exited unexpectedly:\n{client.tail()}"

    def start_client(self, name: str) -> None:
        """Start or restart a client process."""
        role, _, number = name.partition("-")
        agents = self.accounts.agents[: self.workload.agents]
        if role in ("producer", "operator"):
            member, scope = self.accounts.producer, " ".join(SERVICE_SCOPES)
        else:
            member = agents[int(number) % len(agents)]
            scope = " ".join(f"agent:{PROJECT}:{verb}" for verb in AGENT_VERBS)
        config = {
            **asdict(self.workload),
            "scope": scope,
            "role": role,
            "name": name,
            "start": self.starts,
            "seed": self.seed,
            "port": self.web_proxies[self.starts % len(self.web_proxies)].port,
            "client_id": member.public_id,
            "client_secret": member.client_secret,
            "agents": [agent.public_id for agent in agents],
            "webhook_agents": [encode_id(Prefix.AGENT, agent) for agent in self.webhooks.active],
            "journal": str(self.folder / f"{name}.jsonl"),
            "stop": str(self.stop_file),
        }
        self.starts += 1
        file = self.folder / f"{name}.json"
        file.write_text(json.dumps(config))
        argv = [sys.executable, "-m", "tests.simulations.chaos.client_process", file]
        self.clients[name] = Process(argv, log=self.folder / f"{name}.log", cwd=ROOT)

    def start_maintainer(self) -> None:
        """Start a separate `restante maintain` process."""
        argv = [RESTANTE, "maintain"]
        self.maintainer = Process(argv, log=self.folder / "maintain.log", cwd=ROOT, env=self.env)

    def running(self, role: str) -> list[str]:
        """Clients of this role that have not ended."""
        return [
            n for n, client in self.clients.items() if n.startswith(role) and client.is_running()
        ]

    def number(self, statement: str) -> int:
        """Return the single number that a query selects, bypassing the proxies."""
        engine = inspection_engine(self.storage.url)
        with engine.connect() as connection:
            return int(connection.execute(text(statement)).scalar_one())

    def calls(self) -> list[Call]:
        """What all clients did."""
        return calls(
            line for file in sorted(self.folder.glob("*-*.jsonl")) for line in read_lines(file)
        )

    def read_states(self) -> list[DatabaseState]:
        """Return the database state, once for each cluster member."""
        return [_read_state(url) for url in self.storage.urls]

    def end(self) -> None:
        """End everything that writes; the database stays."""
        self.snapshot.close()
        for client in self.clients.values():
            client.kill()
        if self.backend != "sqlite":
            self.maintainer.kill()
        for node in self.nodes:
            node.kill()


def _read_state(url: str) -> DatabaseState:
    engine = make_engine(url)
    try:
        with engine.connect() as connection:
            return read_database_state(connection)
    finally:
        engine.dispose()


@contextmanager
def system(
    backend: str,
    folder: Path,
    *,
    seed: int,
    workload: ChaosWorkload,
    broken: str | None = None,
    server: DatabaseServer | None = None,
    database: str = DATABASE,
    options: Sequence[str] = (),
    hours_off: Sequence[float] = (),
    small_disk: bool = False,
    web_nodes: int = 1,
) -> Iterator[SystemUnderTest]:
    """Start all processes and stop them afterwards. Raise Unavailable if there is no database.

    `server` is a running server with a migrated database, which faults must not stop. `options`
    apply to servers started here. `hours_off` skews the clocks of the web nodes and, last, of
    maintenance. `small_disk` puts the database on a disk that can be filled.
    """
    folder.mkdir(parents=True, exist_ok=True)
    clocks = [off_by(hours) for hours in hours_off] or [{}]
    settings = {**SETTINGS, "CHAOS_WEBHOOKS": "1"}
    if broken:
        settings["CHAOS_BROKEN"] = broken
    settings["PYTHONPATH"] = os.pathsep.join([str(BROKEN), os.environ.get("PYTHONPATH", "")])
    with ExitStack() as stack:
        if small_disk:
            stack.enter_context(small(folder / backend))
        storage = stack.enter_context(
            start_storage(backend, folder, database=database, server=server, options=options)
        )
        if server is None:
            RestanteCommand(
                storage.proxied_url, settings=node_settings(settings, folder, 0)
            ).upgrade()
        engine = make_engine(storage.proxied_url)
        accounts = create_clients(Database(engine), workload)
        engine.dispose()
        receiver = Receiver(folder, seed)
        stack.callback(receiver.kill)
        settings |= receiver.settings
        # SQLite uses the clock of its server.
        skew = hours_off[0] if hours_off and backend == "sqlite" else 0
        webhooks = Webhooks(storage, receiver, timedelta(hours=skew))
        for agent in accounts.agents[workload.agents :]:
            webhooks.register(agent.id)
        nodes, web_proxies = [], []
        ports = [free_port() for _ in range(2 if backend == "cluster" else web_nodes)]
        settings["RESTANTE_PUBLIC_URL"] = f"http://127.0.0.1:{ports[0]}"
        for number, port in enumerate(ports):
            node = UnforkedServer(
                storage.proxied_url,
                log=folder / f"serve-{number}.log",
                workers=1 if backend == "sqlite" or len(ports) > 1 else 2,
                port=port,
                settings=node_settings(
                    {**settings, **clocks[number % len(clocks)]}, folder, number
                ),
            )
            stack.callback(node.kill)
            nodes.append(node)
            web_proxies.append(Proxy(port))
            stack.callback(web_proxies[-1].close)
        for node in nodes:
            node.wait_until_ready()
        env = environment(storage.proxied_url, {**nodes[0].settings, **clocks[-1]})
        deployment = SystemUnderTest(
            backend, folder, seed, workload, storage, nodes, web_proxies, env, accounts, webhooks
        )
        if backend != "sqlite":
            deployment.start_maintainer()
        stack.callback(deployment.end)
        deployment.begin()
        yield deployment


def node_settings(settings: Mapping[str, str], folder: Path, number: int) -> dict[str, str]:
    """Return a node's settings, with its own directories as on a separate host."""
    runtime_dir = scratch() / str(number)
    runtime_dir.mkdir(exist_ok=True)
    instance = folder / f"instance-{number}"
    return {**settings, "RESTANTE_INSTANCE": str(instance), "XDG_RUNTIME_DIR": str(runtime_dir)}
