"""Deliver to a slow handler behind a real Caddy that requires a password."""

from __future__ import annotations

import base64
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trustme
from flask import Flask, request
from werkzeug.serving import make_server

from restante_agent import Client, Delivery
from restante_agent.callbacks import Receiver
from tests.blueprints.support.callbacks import SECRET
from tests.support.approvals import build_approval
from tests.support.deployment import Deployment
from tests.support.ports import free_port, is_free
from tests.support.processes import Process
from tests.support.programs import debian
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import Serve
from tests.support.waiting import wait_until
from tests.support.world import verbs

PASSWORD = "the-gateways-password"
CREDENTIAL = base64.b64encode(f"restante:{PASSWORD}".encode()).decode()
CADDYFILE = """\
{{
    admin off
    auto_https off
}}
https://localhost:{port} {{
    bind 127.0.0.1
    tls {certificate} {certificate}
    basicauth {{
        restante {password_hash}
    }}
    reverse_proxy 127.0.0.1:{upstream}
}}
"""


@contextmanager
def serve_behind_caddy(folder: Path, handler: Callable[[Delivery], object]) -> Iterator[int]:
    """Serve a receiver and yield Caddy's port. `folder` gets the authority's `ca.pem`."""
    caddy, authority, port = skip_if_unavailable(debian.caddy), trustme.CA(), free_port()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    certificate = folder / "cert.pem"
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(certificate)
    app, receiver = Flask("endpoint"), Receiver(handler, secrets=[SECRET])
    app.post("/hook", endpoint="hook")(lambda: receiver.handle_flask(request))
    server = make_server("127.0.0.1", 0, app, threaded=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    hashed = subprocess.check_output([*caddy, "hash-password", "--plaintext", PASSWORD], text=True)
    config = CADDYFILE.format(
        port=port, certificate=certificate, password_hash=hashed.strip(), upstream=server.port
    )
    (folder / "Caddyfile").write_text(config)
    proxy = Process(
        [*caddy, "run"], log=folder / "caddy.log", env={"HOME": str(folder)}, cwd=folder
    )
    try:
        wait_until(lambda: not is_free(port), "Caddy to listen")
        yield port
    finally:
        proxy.kill_group()
        server.shutdown()


@pytest.mark.long_simulation(reason="The handler really works for 45 seconds.")
@pytest.mark.sqlite_only
@pytest.mark.timeout(300)
def test_handler_that_takes_45_seconds_runs_once(
    migrated_database_url: str, serve: Serve, tmp_path: Path
) -> None:
    runs = []

    def handle(delivery: Delivery) -> str:
        runs.append(delivery.event.event_id)
        assert not delivery.wait_stopped(45)
        return "done"

    with serve_behind_caddy(tmp_path, handle) as port:
        settings = {
            "RESTANTE_EGRESS_ALLOW": f"localhost:{port}",
            "RESTANTE_EGRESS_CA_FILE": str(tmp_path / "ca.pem"),
            "RESTANTE_LOG_REQUESTS": "on",
        }
        served, url = (
            serve(migrated_database_url, settings=settings),
            f"https://localhost:{port}/hook",
        )
        deployment = Deployment(served, grants=verbs("p", "read", "claim", "publish", "callback"))
        agent, admin = deployment.agent, deployment.add_service("tenant:callbacks:write")
        body = {"url": url, "secret": SECRET, "mode": "deliver"}
        assert "HTTP 401" in agent.post("agents/me/callbacks", body).json["detail"]
        headers = {"Authorization": f"Basic {CREDENTIAL}"}
        created = agent.post("agents/me/callbacks", {**body, "headers": headers}).json
        approval = f"admin/callbacks/{created['callback_id']}/approve"
        assert admin.post(approval, build_approval(created)).json["status"] == "active"

        with Client(served.url, client_id=agent.id, client_secret=agent.secret) as client:
            event_ids = [client.publish("a", {}, type="task").event_id for _ in range(3)]

            def list_results() -> list[object]:
                return [client.receipts.get(event_id).result for event_id in event_ids]

            wait_until(lambda: len(runs) >= 3, "three runs")
            assert list_results() == [None] * 3  # They overlap.
            wait_until(lambda: list_results() == ["done"] * 3, "the results", timeout_seconds=120)
    assert sorted(runs) == sorted(event_ids)
    assert CREDENTIAL not in served.log.read_text()
