"""Restante, with the same interface as the queues that it is compared with."""

from __future__ import annotations

from bench.harness.clients import SettleAndClaimClient
from bench.harness.load import CLIENTS, ClientFactory
from bench.harness.servers import RestanteServer, database_settings
from bench.peers.base import Peer
from tests.support.servers import Server

TITLES = {"mariadb": "Restante on MariaDB", "mysql": "Restante on MySQL"}
SIGNED = ", signed claims"


class RestantePeer(Peer):
    """Uses the HTTP API, with one inbox per client."""

    def __init__(self, server: Server, app: RestanteServer) -> None:
        self.server, self.app = server, app
        self.title = TITLES[server.kind]
        settings = database_settings(server)
        self.durable = settings["innodb_flush_log_at_trx_commit"] == "1" and (
            settings["log_bin"] == "OFF" or settings["sync_binlog"] == "1"
        )
        self.settings = " ".join(f"{name}={value}" for name, value in settings.items())

    def prepare(self) -> ClientFactory:
        agents = self.app.create_agents(CLIENTS)
        return lambda index: SettleAndClaimClient(self.app.port, agents[index])

    def server_pids(self) -> dict[str, list[int]]:
        return self.app.server_pids()


class SignedRestantePeer(RestantePeer):
    """Signs its claims, and sends a `claim_id`. Single events show that cost most clearly."""

    max_publish_batch = 1

    def __init__(self, server: Server, app: RestanteServer) -> None:
        super().__init__(server, app)
        self.title += SIGNED

    def prepare(self) -> ClientFactory:
        agents = self.app.create_agents(CLIENTS)
        return lambda index: SettleAndClaimClient(self.app.port, agents[index], signed=True)
