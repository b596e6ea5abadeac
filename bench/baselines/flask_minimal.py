"""A stream in plain Flask, without authentication or a database."""

# ruff: noqa: E402 - gevent must patch before any other import
from __future__ import annotations

from gevent import monkey

monkey.patch_all()

import time
from collections.abc import Iterator

from flask import Flask, Response

HEARTBEAT_SECONDS = 30.0

app = Flask(__name__)


@app.get("/api/v1/agents/<agent_id>/subscribe")
def subscribe(agent_id: str) -> Response:
    """Send the `ready` frame, then only heartbeats."""

    def frames() -> Iterator[bytes]:
        yield b"event: ready\ndata: {}\n\n"
        while True:
            time.sleep(HEARTBEAT_SECONDS)
            yield b"event: heartbeat\ndata: {}\n\n"

    return Response(frames(), mimetype="text/event-stream")
