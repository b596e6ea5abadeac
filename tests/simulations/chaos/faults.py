"""Faults to inject. Each is a generator that starts the fault, yields, and repairs it."""

from __future__ import annotations

import os
import random
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

import pymysql
from sqlalchemy import Connection, NullPool, create_engine, text
from sqlalchemy.exc import DBAPIError, OperationalError

from restante.callbacks.callbacks import CallbackTransition
from tests.simulations.chaos.disk import filled
from tests.simulations.chaos.group_faults import IN_A_GROUP, Fault
from tests.simulations.chaos.proxy import NetworkFault, Proxy
from tests.simulations.chaos.socket_owner import opened_by
from tests.simulations.chaos.system import SystemUnderTest
from tests.support.databases.servers import DatabaseServer
from tests.support.serving import LiveServer
from tests.support.waiting import wait_until

SHORTEST_SECONDS, LONGEST_SECONDS = 0.2, 2.5
FEW_CONNECTIONS = 12
USUAL_CONNECTIONS = 400
SOMETHING_WRITTEN = "CREATE DATABASE IF NOT EXISTS written"


def _web_worker(node: LiveServer, draw: random.Random) -> int | None:
    pids = node.worker_pids()
    return draw.choice(pids) if pids else None


def web_worker_killed(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """SIGKILL; its master starts another."""
    node = draw.choice(system.nodes)
    if (pid := _web_worker(node, draw)) is not None:
        with suppress(ProcessLookupError, ValueError):
            node.kill_worker(pid)
    yield


def web_worker_stopped(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """SIGSTOP, as on a machine that swaps; its leases and locks go on without it."""
    pid = _web_worker(draw.choice(system.nodes), draw)
    if pid is None:
        yield
        return
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGSTOP)
    yield
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGCONT)


def web_restarted(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """SIGTERM to all web workers of a node: they drain; then they are started again."""
    node = draw.choice(system.nodes)
    node.stop()
    yield
    node.restart()


def web_killed(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """SIGKILL to all web workers of a node and their master at once."""
    node = draw.choice(system.nodes)
    node.kill()
    yield
    node.restart()


def maintenance_killed(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """SIGKILL to the maintenance: scavenger, retention, callbacks."""
    system.maintainer.kill()
    yield
    system.start_maintainer()


def maintenance_stopped(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """SIGSTOP to it, transactions and all."""
    system.maintainer.signal(signal.SIGSTOP)
    yield
    system.maintainer.signal(signal.SIGCONT)


def client_killed(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """SIGKILL to an agent or a producer, and another in its place."""
    name = draw.choice(sorted(system.clients))
    system.clients[name].kill()
    yield
    system.start_client(name)


def client_terminated(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """SIGTERM to one."""
    name = draw.choice(sorted(system.clients))
    system.clients[name].stop()
    yield
    system.start_client(name)


def client_stopped(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """SIGSTOP to one: an agent wakes up after its leases are over, and does not know."""
    client = system.clients[draw.choice(sorted(system.clients))]
    client.signal(signal.SIGSTOP)
    yield
    client.signal(signal.SIGCONT)


def callback_sender_killed(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """Kill the process that sends the next webhook, after the delivery and before its ack."""
    maintainers = [] if system.backend == "sqlite" else [system.maintainer.pid]
    receiver, lock, killed = system.webhooks.receiver, threading.Lock(), list[int]()

    def kill_sender(port: int) -> bool:
        with lock:
            for pid in (*maintainers, *(p for node in system.nodes for p in node.worker_pids())):
                if not killed and opened_by(pid)(port):
                    os.kill(pid, signal.SIGKILL)
                    killed.append(pid)
                    return True
        return False

    receiver.intercept = kill_sender
    try:
        wait_until(lambda: killed, "a webhook delivery", timeout_seconds=120)
    finally:
        receiver.intercept = lambda _: False
    yield
    if killed == maintainers:
        system.maintainer.kill()  # This collects its exit status.
        system.start_maintainer()


def receiver_killed(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """Take the receiver of the webhooks offline."""
    system.webhooks.receiver.kill()
    yield
    system.webhooks.receiver.start()


def _end_webhook(step: CallbackTransition) -> Fault:
    """Return a fault that leaves an agent without a webhook while its events keep coming."""

    def fault(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
        agent_id = draw.choice(list(system.webhooks.active))
        system.webhooks.end(agent_id, step)
        yield
        if step is CallbackTransition.REJECT:  # An agent can have only a few webhooks.
            system.webhooks.end(agent_id, CallbackTransition.REMOVE)
        system.webhooks.register(agent_id)

    return fault


def _server(system: SystemUnderTest) -> DatabaseServer:
    assert system.storage.server is not None
    return system.storage.server


def database_killed(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """SIGKILL to the database, and its recovery."""
    server = _server(system)
    server.kill()
    yield
    server.launch()


def database_restarted(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """It is ended in order and started again."""
    server = _server(system)
    server.stop()
    yield
    server.launch()


def disk_full(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """Fill the database's disk. MySQL checks for free space once a minute.

    It may also exit (`binlog_error_action`), in which case it is restarted.
    """
    server = _server(system)
    with filled(server.folder):
        yield
    try:
        server.execute(SOMETHING_WRITTEN)
    except pymysql.OperationalError:
        server.kill()
        server.launch()
        server.execute(SOMETHING_WRITTEN)


def database_read_only(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """It takes no writes, as after a failover."""
    server = _server(system)
    server.execute("SET GLOBAL read_only = 1")
    yield
    server.execute("SET GLOBAL read_only = 0")


def connections_exhausted(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """All connections are broken, and others take what the database still accepts."""
    server = _server(system)
    with ExitStack() as stack:
        cursor = stack.enter_context(server.connect()).cursor()
        cursor.execute(f"SET GLOBAL max_connections = {FEW_CONNECTIONS}")
        cursor.execute("SELECT id FROM information_schema.processlist WHERE user = 'mail'")
        for (pid,) in cursor.fetchall():
            with suppress(pymysql.Error):
                cursor.execute(f"KILL {int(pid)}")
        with suppress(pymysql.Error):
            for _ in range(FEW_CONNECTIONS - 1):
                stack.enter_context(server.connect())
        yield
        cursor.execute(f"SET GLOBAL max_connections = {USUAL_CONNECTIONS}")


def locks_held(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """Hold locks on inbox or event rows from another connection."""
    with _outside(system) as connection:
        if system.backend == "sqlite":
            connection.exec_driver_sql("PRAGMA busy_timeout = 5000")
            with suppress(OperationalError):
                connection.exec_driver_sql("BEGIN IMMEDIATE")
        else:
            where = draw.choice(
                ("restante_inbox", "restante_agent_inbox WHERE state IN (1, 4) LIMIT 50")
            )
            with suppress(
                OperationalError
            ):  # it may be the victim of a deadlock, which is a fault too
                connection.execute(text(f"SELECT 1 FROM {where} FOR UPDATE"))
        yield


def snapshot_held(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
    """A reader keeps an old snapshot: nothing can be purged under it. Held until the next one."""
    system.snapshot.close()
    connection = system.snapshot.enter_context(_outside(system))
    if system.backend == "sqlite":
        connection.exec_driver_sql("BEGIN")
    else:
        connection.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        connection.exec_driver_sql("START TRANSACTION WITH CONSISTENT SNAPSHOT")
    connection.execute(text("SELECT COUNT(*) FROM restante_agent_inbox"))
    yield


@contextmanager
def _outside(system: SystemUnderTest) -> Iterator[Connection]:
    """Open a direct database connection, and roll it back afterwards."""
    level = "AUTOCOMMIT" if system.backend == "sqlite" else "READ COMMITTED"
    engine = create_engine(system.storage.url, poolclass=NullPool, isolation_level=level)
    connection = engine.connect()
    try:
        yield connection
    finally:
        with suppress(DBAPIError):  # its server may have been killed
            connection.close()


ChooseProxies = Callable[[SystemUnderTest, random.Random], list[Proxy]]


def _cut(proxies: ChooseProxies) -> Fault:
    def fault(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
        for proxy in proxies(system, draw):
            proxy.cut()
        yield

    return fault


def _network_fault(proxies: ChooseProxies, trouble: NetworkFault) -> Fault:
    def fault(system: SystemUnderTest, draw: random.Random) -> Iterator[None]:
        affected = proxies(system, draw)
        for proxy in affected:
            proxy.trouble(trouble)
        yield
        for proxy in affected:
            proxy.heal()

    return fault


def _web_proxy(system: SystemUnderTest, draw: random.Random) -> list[Proxy]:
    return [draw.choice(system.web_proxies)]


def _database_proxies(system: SystemUnderTest, _draw: random.Random) -> list[Proxy]:
    return system.storage.proxies


NETWORK_FAULTS = [trouble for trouble in NetworkFault if trouble is not NetworkFault.PARTITION]
"""Client and database network faults. Partitions apply only between cluster members."""
ANYWHERE: dict[str, Fault] = {
    "web worker killed": web_worker_killed,
    "web worker stopped": web_worker_stopped,
    "web restarted": web_restarted,
    "web killed": web_killed,
    "client killed": client_killed,
    "client terminated": client_terminated,
    "client stopped": client_stopped,
    "callback sender killed": callback_sender_killed,
    "receiver killed": receiver_killed,
    "webhook deleted": _end_webhook(CallbackTransition.REMOVE),
    "webhook rejected": _end_webhook(CallbackTransition.REJECT),
    "locks held": locks_held,
    "snapshot held": snapshot_held,
    "clients cut off": _cut(_web_proxy),
    **{f"clients {trouble}": _network_fault(_web_proxy, trouble) for trouble in NETWORK_FAULTS},
}
WITH_DATABASE_SERVER: dict[str, Fault] = {
    "maintenance killed": maintenance_killed,
    "maintenance stopped": maintenance_stopped,
    "database cut off": _cut(_database_proxies),
    **{
        f"database {trouble}": _network_fault(_database_proxies, trouble)
        for trouble in NETWORK_FAULTS
    },
}
ON_SERVERS: dict[str, Fault] = {
    "database killed": database_killed,
    "database restarted": database_restarted,
    "database read-only": database_read_only,
    "connections exhausted": connections_exhausted,
}
ON_SMALL_DISKS: dict[str, Fault] = {"disk full": disk_full}
FAULTS_BY_BACKEND: dict[str, dict[str, Fault]] = {
    "sqlite": ANYWHERE,
    "mariadb": ANYWHERE | WITH_DATABASE_SERVER | ON_SERVERS,
    "mysql": ANYWHERE | WITH_DATABASE_SERVER | ON_SERVERS,
    "oceanbase": ANYWHERE | WITH_DATABASE_SERVER | ON_SERVERS,
    "cluster": ANYWHERE | WITH_DATABASE_SERVER | IN_A_GROUP,
}
CRASHES = (
    "callback sender killed",
    "receiver killed",
    "webhook deleted",
    "client killed",
    "web worker killed",
    "webhook rejected",
    "database killed",
)
"""The faults of `--only-crashes`."""


def inject(system: SystemUnderTest, name: str, draw: random.Random, *, pace: float = 1.0) -> None:
    """Start a fault, hold it for a random time scaled by `pace`, and repair it."""
    steps = iter((FAULTS_BY_BACKEND[system.backend] | ON_SMALL_DISKS)[name](system, draw))
    next(steps)
    time.sleep(draw.uniform(SHORTEST_SECONDS, LONGEST_SECONDS) * pace)
    for _ in steps:
        raise AssertionError(f"{name} yields more than once")


def repair(system: SystemUnderTest) -> None:
    """Heal the network and start whatever has stopped, after a fault failed halfway."""
    storage = system.storage
    for proxy in (*system.web_proxies, *storage.proxies, *storage.between):
        proxy.heal()
    if storage.group is not None:
        for member in storage.group.members:
            storage.group.bring_back(member)
    elif storage.server is not None:
        if not storage.server.process.is_running():
            storage.server.launch()
        storage.server.execute(f"SET GLOBAL read_only = 0, max_connections = {USUAL_CONNECTIONS}")
    for node in system.nodes:
        if not node.process.is_running():
            node.restart()
