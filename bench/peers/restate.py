"""Restate, which pushes each event to a service that is written with its Python SDK."""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import orjson
import restate
import uvloop

from bench.harness.clients import HTTPConnection, build_result, new_key
from bench.harness.jobs import JOBS_AT_ONCE, JobShape
from bench.harness.workers import start_process, wait_until
from bench.peers.base import Handler, Peer, WorkerQueue, Workspace, new_queue_name
from tests.support.ports import free_port, is_listening
from tests.support.programs import npm
from tests.support.programs.unavailable import run

PACKAGE = Path(__file__).with_name("restate_server")
PROGRAM = "node_modules/@restatedev/restate-server-linux-x64/bin/restate-server"
JSON_HEADERS = {"Content-Type": "application/json", "Accept": "application/json"}

AddHandler = Callable[[restate.Service, Handler], None]


class Restate(Peer):
    """One node with one partition. By default, it syncs its log before it confirms a publish."""

    title = "Restate"
    libraries = ("restate-sdk",)

    def __init__(self, workspace: Workspace) -> None:
        program, self._folder = _install_server(), workspace.subfolder("restate")
        node_port, self._ingress_port, self._admin_port = free_port(), free_port(), free_port()
        settings = {
            "RESTATE_BASE_DIR": str(self._folder),
            "RESTATE_DISABLE_TELEMETRY": "true",
            "RESTATE_DEFAULT_NUM_PARTITIONS": "1",
            "RESTATE_LOG_FILTER": "warn",  # By default, it logs each call.
            "RESTATE_LISTEN_MODE": "tcp",
            "RESTATE_BIND_ADDRESS": f"127.0.0.1:{node_port}",
            "RESTATE_ADVERTISED_ADDRESS": f"http://127.0.0.1:{node_port}",
            "RESTATE_INGRESS__BIND_ADDRESS": f"127.0.0.1:{self._ingress_port}",
            "RESTATE_ADMIN__BIND_ADDRESS": f"127.0.0.1:{self._admin_port}",
        }
        self.process = workspace.start("restate", [program], self._admin_port, env=settings)
        self.settings = run([program, "--version"], failing="reading the version").strip()
        wait_until(self._is_ready, "Restate's partition")

    def prepare_worker(self) -> WorkerQueue:
        return self.prepare_late_worker(0)

    def prepare_late_worker(self, seconds: float) -> WorkerQueue:
        return self._prepare_service(_add_empty_handler, seconds)

    def prepare_job_worker(self, shape: JobShape, seconds: float) -> WorkerQueue:
        return self._prepare_service(partial(_add_job_handler, shape), seconds)

    def _prepare_service(self, add_handler: AddHandler, seconds: float) -> WorkerQueue:
        """Delay all events until one moment. Calls to an absent service would fail and back off."""
        name, port = new_queue_name(), free_port()
        serve = partial(_serve, add_handler, name, port)
        with start_process(partial(serve, print), self._folder / "registration.log"):
            wait_until(partial(is_listening, port), "the service to listen")
            self._post_as_admin("/deployments", {"uri": f"http://127.0.0.1:{port}", "force": True})
        return WorkerQueue(
            partial(RestateClient, self._ingress_port, name, time.monotonic() + seconds),
            serve,
            partial(self._count_unfinished, name),
        )

    def _is_ready(self) -> bool:
        try:
            return self._count_unfinished("none") == 0
        except RuntimeError:
            return False

    def _count_unfinished(self, name: str) -> int:
        query = (
            f"SELECT count(*) AS total FROM sys_invocation WHERE target_service_name = '{name}'"
            " AND (completion_result IS NULL OR completion_result <> 'success')"
        )
        return self._post_as_admin("/query", {"query": query})["rows"][0]["total"]

    def _post_as_admin(self, path: str, body: dict[str, Any]) -> Any:
        with closing(HTTPConnection(self._admin_port)) as connection:
            return orjson.loads(connection.fetch("POST", path, orjson.dumps(body), JSON_HEADERS))


class RestateClient:
    """Uses the HTTP API, as Restante's publisher does. No event is due before `due_at`."""

    def __init__(self, port: int, name: str, due_at: float) -> None:
        self._connection, self._name, self._due_at = HTTPConnection(port), name, due_at

    def publish(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            delay_ms = round(1000 * (self._due_at - time.monotonic()))
            path = f"/{self._name}/run_job/send" + (f"?delay={delay_ms}ms" if delay_ms > 0 else "")
            self._connection.fetch(
                "POST", path, body, JSON_HEADERS | {"Idempotency-Key": new_key()}
            )

    def close(self) -> None:
        self._connection.close()


def _install_server() -> Path:
    digest = hashlib.sha256((PACKAGE / "package-lock.json").read_bytes()).hexdigest()[:12]
    return npm.installed(PACKAGE, f"restate-{digest}") / PROGRAM


def _serve(add_handler: AddHandler, name: str, port: int, handle: Handler) -> None:
    service = restate.Service(name)
    add_handler(service, handle)
    uvloop.run(restate.serve(restate.app([service]), host="127.0.0.1", port=port))


def _add_empty_handler(service: restate.Service, handle: Handler) -> None:
    @service.handler()
    async def run_job(_context: restate.Context, payload: dict) -> dict:
        handle(payload)
        return build_result(payload)


def _add_job_handler(shape: JobShape, service: restate.Service, handle: Handler) -> None:
    slots = asyncio.Semaphore(JOBS_AT_ONCE)
    options = restate.RunOptions(type_hint=dict)  # Otherwise the SDK inspects `step` on each call.

    async def step(job: dict, number: int) -> dict:  # The SDK runs a plain function in a thread.
        return shape.run_step(handle, job, number)

    @service.handler()
    async def run_job(context: restate.Context, job: dict) -> dict:
        def start_step(number: int) -> restate.RestateDurableFuture[dict]:
            return context.run_typed(f"step-{number}", step, options, job, number)

        async with slots:
            if shape.parallel:
                futures = [start_step(number) for number in range(shape.steps)]
                # Without `gather`, awaiting the futures in turn is several times slower.
                for future in await restate.gather(*futures):
                    await future
            else:
                for number in range(shape.steps):
                    await start_step(number)
            return shape.finish_job(handle, job)
