"""Run `bare_flask_app`, whose latency is the floor for Restante's."""

from __future__ import annotations

import http.client
import sys
from collections.abc import Sequence
from functools import partial

import orjson

from bench.harness.clients import HTTPConnection
from bench.harness.databases import Backend
from bench.peers.base import Handler, WorkerQueue, Workspace
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.processes import Process


def start_bare_flask(workspace: Workspace, backend: Backend) -> WorkerQueue:
    """Serve the application with gunicorn and gevent, and return its only queue."""
    port, url = free_port(), backend.create_database("bare_flask")
    command = [sys.executable, "-m", "gunicorn", "--worker-class=gevent", "--keep-alive=60"]
    command += [f"--bind=127.0.0.1:{port}", f"bench.bare_flask_app:create_app({url!r})"]
    workspace.start(f"flask-{backend.kind}", command, port, Process.kill_group, cwd=ROOT)
    return WorkerQueue(partial(BarePublisher, port), partial(_run_worker, port), lambda: 0)


class BarePublisher(HTTPConnection):
    def publish(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            self.fetch("POST", "/events", body, {})


def _run_worker(port: int, handle: Handler) -> None:
    claims, stream = HTTPConnection(port), http.client.HTTPConnection("127.0.0.1", port)
    stream.request("GET", "/subscribe")
    for line in stream.getresponse():
        if line.startswith(b"data:"):
            handle(orjson.loads(claims.fetch("POST", "/claim", None, {})))
