"""Plain Flask baselines for endpoints whose main cost is not the database."""

# ruff: noqa: E402 - gevent must patch before any other import
from __future__ import annotations

from gevent import monkey

monkey.patch_all()

import hashlib
import hmac
import json
import os
import time
import uuid
from collections.abc import Iterator

from flask import Flask, Response, request
from joserfc import jws
from joserfc.jwk import OKPKey
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.multiprocess import MultiProcessCollector

from restante_server.run_dir import metrics_folder, run_folder

HEARTBEAT_SECONDS = 30.0
_REGISTRY = jws.JWSRegistry(algorithms=["EdDSA"])
_KEY = OKPKey.generate_key("Ed25519")

app = Flask(__name__)


@app.post("/oauth/token")
def token() -> Response:
    """Hash the secret and sign a JWT as Restante does, but accept any client."""
    credentials = request.authorization
    hashed = hashlib.sha256((credentials.password or "").encode()).digest()
    hmac.compare_digest(hashed, bytes(32))
    now = int(time.time())
    payload = {
        **dict.fromkeys(("iss", "aud"), request.host_url),
        **dict.fromkeys(("sub", "client_id"), credentials.username),
        "jti": uuid.uuid4().hex,
        "iat": now,
        "exp": now + 600,
        "scope": request.form.get("scope", "agent:hot:read agent:hot:claim"),
    }
    header = {"alg": "EdDSA", "typ": "at+jwt", "kid": "1"}
    jwt = jws.serialize_compact(header, json.dumps(payload).encode(), _KEY, registry=_REGISTRY)
    return Response(
        json.dumps({"access_token": jwt, "token_type": "Bearer", "expires_in": 600}),
        mimetype="application/json",
    )


@app.get("/metrics")
def metrics() -> Response:
    """Render the metric files of the Restante server that uses BENCH_DATABASE_URL."""
    registry = CollectorRegistry()
    folder = metrics_folder(run_folder(os.environ["BENCH_DATABASE_URL"]))
    MultiProcessCollector(registry, path=str(folder))
    return Response(generate_latest(registry), mimetype="text/plain")


@app.get("/api/v1/agents/<agent_id>/subscribe")
def subscribe(agent_id: str) -> Response:
    """Send the `ready` frame, then only heartbeats."""

    def frames() -> Iterator[bytes]:
        yield b"event: ready\ndata: {}\n\n"
        while True:
            time.sleep(HEARTBEAT_SECONDS)
            yield b"event: heartbeat\ndata: {}\n\n"

    return Response(frames(), mimetype="text/event-stream")
