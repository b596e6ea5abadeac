"""Restante with a callback in place of a worker: the Python SDK's receiver, on uvicorn with TLS."""

from __future__ import annotations

import base64
import secrets
from contextlib import closing
from functools import partial
from pathlib import Path
from threading import Thread

import trustme
import uvicorn
from sqlalchemy.orm import Session

from bench.harness.clients import PROJECT, Agent, HTTPClient
from bench.harness.servers import RestanteServer
from bench.harness.workers import wait_until
from bench.peers.base import Handler
from bench.peers.restante_http import RestantePeer, handle_with_result
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.grants import add_grants
from restante.accounts.services import create_service
from restante.permissions.scopes import parse_scopes
from restante_agent.callbacks import Receiver
from tests.support.ports import free_port

SECRET = f"whsec_{base64.b64encode(secrets.token_bytes(32)).decode()}"
CALLBACK_SCOPES = tuple(f"agent:{PROJECT}:{action}" for action in ("read", "claim", "callback"))
APPROVER_SCOPES = ("tenant:callbacks:write",)


class TLSEndpoint:
    """A port on loopback, its certificate, and the `settings` that let Restante call it."""

    def __init__(self, folder: Path) -> None:
        self.port, self.certificate = free_port(), folder / "endpoint.pem"
        authority, authority_file = trustme.CA(), folder / "authority.pem"
        authority.cert_pem.write_to_path(authority_file)
        issued = authority.issue_cert("localhost")
        issued.private_key_and_cert_chain_pem.write_to_path(self.certificate)
        self.settings = {
            "RESTANTE_EGRESS_ALLOW": f"localhost:{self.port}",
            "RESTANTE_EGRESS_CA_FILE": str(authority_file),
        }


class CallbackPeer(RestantePeer):
    """Delivers each agent's events to one callback with default settings."""

    def __init__(self, app: RestanteServer, endpoint: TLSEndpoint) -> None:
        super().__init__(app)
        self._endpoint = endpoint

    def _run_worker(self, agent: Agent, handle: Handler) -> None:
        receiver = Receiver(partial(handle_with_result, handle), secrets=[SECRET])
        config = uvicorn.Config(
            receiver.asgi,
            port=self._endpoint.port,
            ssl_certfile=self._endpoint.certificate,
            lifespan="off",
            log_level="warning",
        )
        server = uvicorn.Server(config)
        thread = Thread(target=server.run, daemon=True)
        thread.start()
        wait_until(lambda: server.started, "the receiver to listen")
        self._register_and_approve(agent)
        thread.join()

    def _register_and_approve(self, agent: Agent) -> None:
        app = self.app

        def grant_access(session: Session) -> EnrolledClient:
            add_grants(session, agent.raw_id, list(parse_scopes([f"agent:{PROJECT}:callback"])))
            name = f"approver-{agent.raw_id.hex()}"
            return create_service(session, app.tenant_id, name=name, scopes=list(APPROVER_SCOPES))

        approver = app.database.run(grant_access)
        with closing(HTTPClient(app.port, agent)) as client:
            created = client.post(
                "/api/v1/agents/me/callbacks",
                {
                    "url": f"https://localhost:{self._endpoint.port}/",
                    "secret": SECRET,
                    "mode": "deliver",
                },
                app.fetch_token(agent.id, agent.client_secret, CALLBACK_SCOPES),
            )
            client.post(
                f"/api/v1/admin/callbacks/{created['callback_id']}/approve",
                {"reason": "It is the benchmark's receiver."},
                app.fetch_token(approver.public_id, approver.client_secret, APPROVER_SCOPES),
            )
