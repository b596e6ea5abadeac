"""Restante with a callback in place of a worker: the Python SDK's receiver, with TLS."""

from __future__ import annotations

import base64
import secrets
import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from threading import Thread

import orjson
import uvicorn

from bench.harness.clients import PROJECT, Agent, HTTPConnection, new_key
from bench.harness.network import start_proxy
from bench.harness.servers import RestanteServer
from bench.harness.workers import wait_until
from bench.harness.workload import Workload
from bench.peers.base import Handler, WorkerQueue
from bench.peers.restante_http import RestantePeer, handle_with_result
from restante.accounts.grants import add_grants
from restante.accounts.services import create_service
from restante.permissions.scopes import parse_scopes
from restante_agent.callbacks import Receiver
from tests.support.approvals import build_approval
from tests.support.ports import free_port
from tests.support.tls_endpoint import TLSEndpoint

SECRET = f"whsec_{base64.b64encode(secrets.token_bytes(32)).decode()}"
CALLBACKS_PATH = "/api/v1/agents/me/callbacks"
CALLBACK_SCOPES = tuple(f"agent:{PROJECT}:{action}" for action in ("read", "claim", "callback"))
APPROVER_SCOPES = ("tenant:callbacks:write",)


class CallbackPeer(RestantePeer):
    """Delivers each agent's events to one callback. An empty handler runs on uvicorn."""

    def __init__(self, app: RestanteServer, endpoint: TLSEndpoint) -> None:
        super().__init__(app)
        self.endpoint = endpoint
        name, scopes = f"approver-{new_key()}", list(APPROVER_SCOPES)
        self._approver = app.database.run(
            lambda session: create_service(session, app.tenant_id, name=name, scopes=scopes)
        )

    @contextmanager
    def prepare_remote_worker(self, workload: Workload, folder: Path) -> Iterator[WorkerQueue]:
        (agent,), port = self.app.create_agents(1), free_port()

        def run_endpoint(handle: Handler) -> None:
            receiver = create_receiver(partial(workload.run_handler, handle))
            self.endpoint.start_server("127.0.0.1", port, receiver.respond)
            self.approve(self.register(agent, max_in_flight=workload.slots))
            signal.pause()

        with start_proxy(port, folder, port=self.endpoint.port):
            try:
                yield self._build_queue(agent)._replace(run_worker=run_endpoint)
            finally:
                self._delete_callbacks(agent)  # Otherwise the next trial gets this backlog too.

    def register(self, agent: Agent, host: str = "localhost", **options: int) -> str:
        """Register a callback and return its id. `options` are further fields of the request."""
        grants = list(parse_scopes([f"agent:{PROJECT}:callback"]))
        self.app.database.run(lambda session: add_grants(session, agent.raw_id, grants))
        url = f"https://{host}:{self.endpoint.port}/"
        body = {"url": url, "secret": SECRET, "mode": "deliver", **options}
        token = self.app.fetch_token(agent.id, agent.client_secret, CALLBACK_SCOPES)
        return str(orjson.loads(self._request("POST", CALLBACKS_PATH, token, body))["callback_id"])

    def approve(self, *callback_ids: str) -> None:
        approver = self._approver
        token = self.app.fetch_token(approver.public_id, approver.client_secret, APPROVER_SCOPES)
        for callback_id in callback_ids:
            path = f"/api/v1/admin/callbacks/{callback_id}"
            body = build_approval(orjson.loads(self._request("GET", path, token)))
            self._request("POST", f"{path}/approve", token, body)

    def _run_worker(self, agent: Agent, handle: Handler) -> None:
        config = uvicorn.Config(
            create_receiver(handle).asgi,
            port=self.endpoint.port,
            ssl_certfile=self.endpoint.certificate,
            lifespan="off",
            log_level="warning",
        )
        server = uvicorn.Server(config)
        thread = Thread(target=server.run, daemon=True)
        thread.start()
        wait_until(lambda: server.started, "the receiver to listen")
        self.approve(self.register(agent))
        thread.join()

    def _delete_callbacks(self, agent: Agent) -> None:
        token = self.app.fetch_token(agent.id, agent.client_secret, CALLBACK_SCOPES)
        for callback in orjson.loads(self._request("GET", CALLBACKS_PATH, token))["callbacks"]:
            self._request("DELETE", f"{CALLBACKS_PATH}/{callback['callback_id']}", token)

    def _request(self, method: str, path: str, token: str, body: object = None) -> bytes:
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {token}"}
        with closing(HTTPConnection(self.app.port)) as connection:
            return connection.fetch(method, path, orjson.dumps(body) if body else None, headers)


def create_receiver(handle: Handler) -> Receiver:
    return Receiver(partial(handle_with_result, handle), secrets=[SECRET])
