"""Restante, with the same interface as the queues that it is compared with."""

from __future__ import annotations

from functools import partial

from sqlalchemy import func, select

import restante_agent
from bench.harness.clients import HTTPClient, SettleAndClaimClient
from bench.harness.databases import NAMES, read_settings
from bench.harness.load import CLIENTS, ClientFactory
from bench.harness.servers import RestanteServer
from bench.peers.base import Handler, Peer, WorkerQueue
from restante.lifecycle import State
from restante.models.inbox import InboxEvent

TITLES = {kind: f"Restante on {name}" for kind, name in NAMES.items()}


class RestantePeer(Peer):
    """Uses the HTTP API, with one inbox per client."""

    def __init__(self, app: RestanteServer) -> None:
        self.app = app
        self.title = TITLES[app.backend.kind]
        if app.backend.kind != "sqlite":  # On SQLite, Restante always syncs.
            settings = read_settings(app.backend)
            self.durable = settings["innodb_flush_log_at_trx_commit"] == "1" and (
                settings["log_bin"] == "OFF" or settings["sync_binlog"] == "1"
            )

    def prepare(self) -> ClientFactory:
        agents = self.app.create_agents(CLIENTS)
        return lambda index: SettleAndClaimClient(self.app.port, agents[index])

    def prepare_worker(self) -> WorkerQueue:
        (agent,) = self.app.create_agents(1)
        state_dir = self.app.folder / agent.id

        def run_worker(handle: Handler) -> None:
            credentials = (self.app.served.url, agent.id, agent.client_secret)
            client = restante_agent.Client(*credentials, state_dir=state_dir)
            restante_agent.Agent(
                client, lambda delivery: handle(delivery.event.payload), state_dir=state_dir
            ).run()

        def count_unacked() -> int:
            events = InboxEvent
            unacked = (events.recipient_id == agent.raw_id, events.state != State.COMPLETED)
            with self.app.database.engine.connect() as connection:
                return connection.scalar(select(func.count()).where(*unacked))

        return WorkerQueue(partial(HTTPClient, self.app.port, agent), run_worker, count_unacked)

    def server_pids(self) -> dict[str, list[int]]:
        return self.app.server_pids()
