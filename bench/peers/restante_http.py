"""Restante, with the same interface as the queues that it is compared with."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

from sqlalchemy import func, select

import restante_agent
from bench.harness.clients import (
    PROJECT,
    Agent,
    HTTPClient,
    build_result,
    generate_batches,
    new_key,
)
from bench.harness.databases import NAMES, read_settings
from bench.harness.jobs import JOBS_AT_ONCE, JobShape
from bench.harness.network import start_proxy
from bench.harness.servers import RestanteServer
from bench.harness.workload import Workload
from bench.peers.base import Handler, Peer, WorkerQueue
from bench.peers.restante_idle import IdleStreams
from restante.inbox.events.publication import Publication
from restante.inbox.publishing.library import producer_of
from restante.inbox.publishing.publish import publish
from restante.models.inbox import InboxEvent
from restante.storage.clock import database_now
from restante.storage.transaction import Database

TITLES = {kind: f"Restante on {name}" for kind, name in NAMES.items()}
BACKLOG_AGE = timedelta(weeks=1)


class RestantePeer(Peer):
    """Uses the HTTP API, with one inbox per agent. With `ordered`, each event has an ordering key."""

    def __init__(self, app: RestanteServer, *, ordered: bool = False) -> None:
        self.app, self._ordered = app, ordered
        self.title = TITLES[app.backend.kind] + (", with ordering keys" if ordered else "")
        if app.backend.kind != "sqlite":  # On SQLite, Restante always syncs.
            settings = read_settings(app.backend)
            self.durable = settings["innodb_flush_log_at_trx_commit"] == "1" and (
                settings["log_bin"] == "OFF" or settings["sync_binlog"] == "1"
            )

    def prepare_worker(self) -> WorkerQueue:
        return self._build_queue(*self.app.create_agents(1))

    def prepare_job_worker(self, shape: JobShape, _seconds: float) -> WorkerQueue:
        (agent,) = self.app.create_agents(1)
        return self._build_queue(agent)._replace(run_worker=partial(self._run_jobs, agent, shape))

    @contextmanager
    def prepare_remote_worker(self, workload: Workload, folder: Path) -> Iterator[WorkerQueue]:
        (agent,) = self.app.create_agents(1)
        with start_proxy(self.app.port, folder) as port:
            run = partial(self.run_workload, agent, f"http://127.0.0.1:{port}", workload)
            yield self._build_queue(agent)._replace(run_worker=run)

    def prepare_backlog(self, count: int) -> WorkerQueue:
        """Publish through the engine, with the clocks of its timestamps and ids a week behind."""
        (agent,) = self.app.create_agents(1)
        past = Database(self.app.database.engine, clock_offset=-BACKLOG_AGE)
        producer = past.run(lambda session: producer_of(session, self.app.producer.public_id))
        past_ns = time.time_ns() - int(BACKLOG_AGE.total_seconds()) * 10**9
        with (
            patch("time.time_ns", lambda: past_ns),
            patch("restante.ids._generator._last", 0),  # Otherwise ids never go back in time.
        ):
            for payloads in generate_batches(count, 1_000):
                batch = [
                    Publication(
                        recipients=(agent.raw_id,),
                        project=PROJECT,
                        type="bench",
                        payload=payload,
                        idempotency_key=new_key(),
                    )
                    for payload in payloads
                ]
                past.run(partial(publish, producer=producer, publications=batch))
        newest = select(func.max(InboxEvent.available_at)).filter_by(recipient_id=agent.raw_id)
        age = self.app.database.run(lambda session: database_now(session) - session.scalar(newest))
        if age < BACKLOG_AGE:
            raise RuntimeError(f"The age of the backlog is only {age}.")
        return self._build_queue(agent)

    def connect_idle_agents(self, count: int) -> IdleStreams:
        return IdleStreams(self.app, count)

    def server_pids(self) -> dict[str, list[int]]:
        return self.app.server_pids()

    def _build_queue(self, agent: Agent) -> WorkerQueue:
        return WorkerQueue(
            partial(HTTPClient, self.app.port, agent, ordered=self._ordered),
            partial(self._run_worker, agent),
            partial(self.app.count_unacked, agent),
        )

    def _run_worker(self, agent: Agent, handle: Handler) -> None:
        self._run_agent(agent, self.app.served.url, partial(handle_with_result, handle))

    def _run_jobs(self, agent: Agent, shape: JobShape, handle: Handler) -> None:
        if shape.parallel:
            asyncio.run(self._run_parallel_jobs(agent, shape, handle))
        else:
            self._run_sequential_jobs(agent, shape, handle)

    def _run_sequential_jobs(self, agent: Agent, shape: JobShape, handle: Handler) -> None:
        def run_job(delivery: restante_agent.Delivery) -> object:
            job = delivery.event.payload
            for number in range(shape.steps):
                delivery.step(f"step-{number}", partial(shape.run_step, handle, job, number))
            return shape.finish_job(handle, job)

        self._run_agent(agent, self.app.served.url, run_job, concurrency=JOBS_AT_ONCE)

    async def _run_parallel_jobs(self, agent: Agent, shape: JobShape, handle: Handler) -> None:
        async def step(job: dict[str, Any], number: int) -> dict[str, Any]:
            return shape.run_step(handle, job, number)

        async def run_job(delivery: restante_agent.Delivery) -> object:
            job = delivery.event.payload
            steps = [
                delivery.step(f"step-{number}", partial(step, job, number))
                for number in range(shape.steps)
            ]
            await asyncio.gather(*steps)
            return shape.finish_job(handle, job)

        url, state_dir = self.app.served.url, self.app.folder / agent.id
        client = restante_agent.AsyncClient(url, agent.id, agent.client_secret, state_dir=state_dir)
        await restante_agent.AsyncAgent(
            client, run_job, state_dir=state_dir, concurrency=JOBS_AT_ONCE
        ).run()

    def run_workload(self, agent: Agent, url: str, workload: Workload, handle: Handler) -> None:
        handler = partial(handle_with_result, partial(workload.run_handler, handle))
        self._run_agent(agent, url, handler, concurrency=workload.slots)

    def _run_agent(
        self,
        agent: Agent,
        url: str,
        handler: Callable[[restante_agent.Delivery], object],
        **options: Any,
    ) -> None:
        state_dir = self.app.folder / agent.id
        client = restante_agent.Client(url, agent.id, agent.client_secret, state_dir=state_dir)
        restante_agent.Agent(client, handler, state_dir=state_dir, **options).run()


def handle_with_result(handle: Handler, delivery: restante_agent.Delivery) -> object:
    """Call the benchmark's handler, and return a result for the server to store."""
    handle(delivery.event.payload)
    return build_result(delivery.event.payload)
