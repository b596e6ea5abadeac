"""Celery on RabbitMQ, with publisher confirms and late acks.

In the throughput scenario, each client process runs a Celery worker with the solo pool, which is
Celery's shortest path for a task. The worker scenario uses the default prefork pool.
"""

from __future__ import annotations

import os
import queue
from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

import amqp
import orjson
from celery import Celery
from celery.contrib.testing.worker import start_worker

from bench.harness.load import ClientFactory
from bench.peers.base import (
    START_TIMEOUT_SECONDS,
    Handler,
    Peer,
    WorkerQueue,
    Workspace,
    new_queue_names,
)
from testkit.ports import free_port
from testkit.processes import Process
from testkit.unavailable import Unavailable
from testkit.waiting import wait_until

SCRIPT = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")
"""The wrapper script on PATH would switch to another user."""
CLAIM_TIMEOUT_SECONDS = 3.0
_WORKERS: list[Any] = []
"""Keeps each client's worker alive until the process exits."""
SETTINGS = {
    "broker_transport_options": {"confirm_publish": True},
    "task_acks_late": True,
    "task_default_delivery_mode": "persistent",
    "task_ignore_result": True,
    "broker_pool_limit": 1,
    "worker_hijack_root_logger": False,
}


class CeleryRabbitMQ(Peer):
    """Uses one durable queue per client, with persistent messages. Celery has no batches."""

    name, title = "celery", "Celery on RabbitMQ"
    libraries = ("celery", "kombu", "amqp")
    max_publish_batch = max_claim_batch = 1
    caveat = "RabbitMQ does not confirm or sync acks, so a crash can redeliver acked tasks"

    def __init__(self, workspace: Workspace) -> None:
        self.port = free_port()
        self._names: list[str] = []
        self.process = _start_rabbitmq(workspace, self.port)
        wait_until(self._is_ready, "RabbitMQ", timeout_seconds=START_TIMEOUT_SECONDS)
        connection = _connect(self.port)
        properties = connection.server_properties
        connection.close()
        version = properties["version"]
        self.settings = (
            f"RabbitMQ {version}, durable queues, persistent, confirm_publish, acks_late"
        )

    def prepare(self) -> ClientFactory:
        names = self._reset()
        return lambda number: CeleryClient(self.port, names[number])

    def prepare_worker(self) -> WorkerQueue:
        name = self._reset()[0]

        def run_worker(handle: Handler) -> None:
            app = _build_app(self.port)

            @app.task(name="bench")
            def run_task(text: str) -> None:
                handle(orjson.loads(text))

            # "Mingle" only delays the start, by waiting for other workers.
            app.worker_main(["worker", "--queues", name, "--without-mingle"])

        def count_unacked() -> int:
            """Count waiting messages. Delivered ones count again if the worker exits without an ack."""
            with closing(_connect(self.port)) as connection, connection.channel() as channel:
                return channel.queue_declare(name, passive=True).message_count

        return WorkerQueue(partial(CeleryPublisher, self.port, name), run_worker, count_unacked)

    def _reset(self) -> list[str]:
        old, self._names = self._names, new_queue_names()
        with closing(_connect(self.port)) as connection, connection.channel() as channel:
            for name in old:
                channel.queue_delete(name)
            for name in self._names:  # This fails if a non-durable queue has the same name.
                channel.queue_declare(name, durable=True, auto_delete=False)
        return self._names

    def _is_ready(self) -> bool:
        if not self.process.is_running():
            raise Unavailable(f"RabbitMQ exited during startup: {self.process.tail(4)}")
        try:
            _connect(self.port).close()
        except (OSError, amqp.exceptions.AMQPError):
            return False
        return True


class CeleryPublisher:
    """Waits for the confirm of a single task. A batch only fills a backlog, so it does not wait."""

    def __init__(self, port: int, name: str) -> None:
        self._name = name
        self._confirmed, self._unconfirmed = _build_app(port), _build_app(port)
        self._unconfirmed.conf.broker_transport_options = {}

    def publish(self, bodies: Sequence[bytes]) -> None:
        app = self._confirmed if len(bodies) == 1 else self._unconfirmed
        for body in bodies:
            app.send_task("bench", (body.decode(),), queue=self._name, ignore_result=True)

    def close(self) -> None:
        for app in (self._confirmed, self._unconfirmed):
            app.pool.force_close_all()


class CeleryClient:
    """Runs a worker whose task passes its argument to `claim` through a one-item queue."""

    def __init__(self, port: int, name: str) -> None:
        self.app = _build_app(port)
        self.received: queue.Queue[str] = queue.Queue(maxsize=1)

        def receive(text: str) -> None:  # A bound method cannot be a task.
            self.received.put(text)

        self.task = self.app.task(name="bench")(receive)
        self.name, self.stack = name, ExitStack()
        self.producer = self.stack.enter_context(self.app.producer_or_acquire())
        worker = start_worker(self.app, queues=[self.name], perform_ping_check=False)
        worker.__enter__()
        _WORKERS.append(worker)

    def publish(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            self.task.apply_async((body.decode(),), queue=self.name, producer=self.producer)

    def claim(self, limit: int) -> Sequence[Any]:
        try:
            return [self.received.get(timeout=CLAIM_TIMEOUT_SECONDS)]
        except queue.Empty:
            return []

    def ack(self, claimed: Sequence[Any]) -> None:
        """Do nothing, because the worker acks when the task returns."""

    def payloads(self, claimed: Sequence[Any]) -> list[Any]:
        return [text.encode() for text in claimed]

    def close(self) -> None:
        self.stack.close()


def _build_app(port: int) -> Celery:
    app = Celery(broker=f"amqp://guest:guest@127.0.0.1:{port}//")
    app.conf.update(SETTINGS)
    return app


def _connect(port: int) -> amqp.Connection:
    connection = amqp.Connection(f"127.0.0.1:{port}", connect_timeout=5)
    connection.connect()
    return connection


def _start_rabbitmq(workspace: Workspace, port: int) -> Process:
    if not SCRIPT.exists():
        raise Unavailable("RabbitMQ is not installed. Run `apt-get install rabbitmq-server`.")
    folder, epmd_port = workspace.subfolder("rabbitmq"), free_port()
    workspace.start("epmd", ["epmd", "-address", "127.0.0.1", "-port", str(epmd_port)], epmd_port)
    (folder / "rabbitmq.conf").write_text(
        f"listeners.tcp.1 = 127.0.0.1:{port}\nlog.file.level = warning\n"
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
