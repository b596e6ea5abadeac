"""RabbitMQ, with quorum queues, persistent messages, publisher confirms and manual acks.

The client is py-amqp, because pika's blocking channel cannot wait for a batch of confirms.
"""

from __future__ import annotations

import heapq
import os
import signal
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import amqp
import orjson

from bench.harness.network import start_proxy
from bench.harness.workload import Workload
from bench.peers.base import (
    PASSWORD,
    PREFETCH,
    START_TIMEOUT_SECONDS,
    USER,
    Handler,
    Peer,
    WorkerQueue,
    Workspace,
    new_queue_name,
)
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs.unavailable import Unavailable
from tests.support.waiting import wait_until

SCRIPT = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")
"""The wrapper script on PATH would switch to another user."""
STOP_CHECK_SECONDS = 0.2


class RabbitMQ(Peer):
    """Uses a quorum queue, the type that RabbitMQ recommends for data safety."""

    title = "RabbitMQ"
    libraries = ("amqp",)

    def __init__(self, workspace: Workspace) -> None:
        self.port = free_port()
        self._name = ""
        self.process = _start_rabbitmq(workspace, self.port)
        wait_until(self._is_ready, "RabbitMQ", timeout_seconds=START_TIMEOUT_SECONDS)
        with closing(_connect(self.port)) as connection:
            self.settings = f"rabbitmq-server {connection.server_properties['version']}"

    def prepare_worker(self) -> WorkerQueue:
        old, name = self._name, new_queue_name()
        self._name = name
        with closing(_connect(self.port)) as connection, connection.channel() as channel:
            if old:
                channel.queue_delete(old)
            channel.queue_declare(
                name, durable=True, auto_delete=False, arguments={"x-queue-type": "quorum"}
            )
        connect = partial(RabbitMQClient, self.port, name)

        def count_unacked() -> int:
            """Count waiting messages. Delivered ones count again if the worker exits without an ack."""
            with closing(_connect(self.port)) as connection, connection.channel() as channel:
                return channel.queue_declare(name, passive=True).message_count

        return WorkerQueue(connect, lambda handle: connect().work(handle), count_unacked)

    @contextmanager
    def prepare_remote_worker(self, workload: Workload, folder: Path) -> Iterator[WorkerQueue]:
        def run(handle: Handler) -> None:
            client = RabbitMQClient(port, self._name)
            client.work_concurrently(handle, workload, workload.slots * self.messages_per_slot)

        with start_proxy(self.port, folder) as port:
            yield self.prepare_worker()._replace(run_worker=run)

    def _is_ready(self) -> bool:
        if not self.process.is_running():
            raise Unavailable(f"RabbitMQ exited during startup: {self.process.tail(4)}")
        try:
            _connect(self.port).close()
        except (OSError, amqp.exceptions.AMQPError):
            return False
        return True


class RabbitMQClient:
    """Publishes on one channel, and consumes on another."""

    def __init__(self, port: int, name: str) -> None:
        self._connection, self._name = _connect(port), name
        self._last_tag, self._unconfirmed = 0, set()
        self._publisher = self._connection.channel()
        self._publisher.confirm_select()
        self._publisher.events["basic_ack"].add(self._confirm)

    def publish(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            self._last_tag += 1
            self._unconfirmed.add(self._last_tag)
            self._publisher.basic_publish(amqp.Message(body, delivery_mode=2), "", self._name)
        while self._unconfirmed:
            self._connection.drain_events()

    def work(self, handle: Handler) -> None:
        """Handle and acknowledge each message, until SIGTERM."""

        def on_message(message: amqp.Message) -> None:
            handle(orjson.loads(message.body))
            consumer.basic_ack(message.delivery_tag)

        stopping = threading.Event()
        signal.signal(signal.SIGTERM, lambda *_: stopping.set())
        consumer = self._connection.channel()
        consumer.basic_qos(0, PREFETCH, a_global=False)
        consumer.basic_consume(self._name, callback=on_message)
        while not stopping.is_set():
            with suppress(TimeoutError):
                self._connection.drain_events(STOP_CHECK_SECONDS)
        self.close()

    def work_concurrently(self, handle: Handler, workload: Workload, held: int) -> None:
        """Hold up to `held` messages, forever. Handlers are timers, as py-amqp is not thread-safe."""
        waiting: deque[amqp.Message] = deque()
        running: list[tuple[float, int]] = []  # A heap of end times and delivery tags.
        consumer = self._connection.channel()
        consumer.basic_qos(0, held, a_global=False)
        consumer.basic_consume(self._name, callback=waiting.append)
        while True:
            while waiting and len(running) < workload.slots:
                message = waiting.popleft()
                handle(payload := orjson.loads(message.body))
                ends_at = time.monotonic() + workload.durations[payload["id"]]
                heapq.heappush(running, (ends_at, message.delivery_tag))
            timeout = running[0][0] - time.monotonic() if running else None
            if timeout is not None and timeout <= 0:
                consumer.basic_ack(heapq.heappop(running)[1])
            else:
                with suppress(TimeoutError):
                    self._connection.drain_events(timeout)

    def close(self) -> None:
        self._connection.close()

    def _confirm(self, tag: int, multiple: int) -> None:
        self._unconfirmed -= {t for t in self._unconfirmed if t <= tag} if multiple else {tag}


def _connect(port: int) -> amqp.Connection:
    connection = amqp.Connection(f"127.0.0.1:{port}", USER, PASSWORD, connect_timeout=5)
    connection.connect()
    return connection


def _start_rabbitmq(workspace: Workspace, port: int) -> Process:
    if not SCRIPT.exists():
        raise Unavailable("RabbitMQ is not installed. Run `apt-get install rabbitmq-server`.")
    folder, epmd_port = workspace.subfolder("rabbitmq"), free_port()
    workspace.start("epmd", ["epmd", "-address", "127.0.0.1", "-port", str(epmd_port)], epmd_port)
    (folder / "rabbitmq.conf").write_text(
        f"listeners.tcp.1 = 127.0.0.1:{port}\nlog.file.level = warning\n"
        f"default_user = {USER}\ndefault_pass = {PASSWORD}\n"
    )
    (folder / "plugins").write_text("[].\n")
    settings = {
        "HOME": folder,
        "RUNNING_UNDER_SYSTEMD": "1",  # Makes the script exec the server.
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": epmd_port,
        "RABBITMQ_CONF_ENV_FILE": "/dev/null",
        "RABBITMQ_CONFIG_FILE": folder / "rabbitmq.conf",
        "RABBITMQ_DIST_PORT": free_port(),
        "RABBITMQ_ENABLED_PLUGINS_FILE": folder / "plugins",
        "RABBITMQ_LOG_BASE": folder / "logs",
        "RABBITMQ_MNESIA_BASE": folder / "data",
        "RABBITMQ_NODENAME": f"bench{port}@localhost",
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
    }
    env = {**os.environ, **{name: str(value) for name, value in settings.items()}}
    return workspace.start("rabbitmq", [SCRIPT], port, Process.kill_group, env=env, cwd=folder)
