"""Stop a real server while a callback's request is open."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from threading import Event, Thread

from flask import Flask, request
from werkzeug.serving import make_server

from restante_agent import Client, Delivery
from restante_agent.callbacks import Receiver
from tests.blueprints.support.callbacks import SECRET, decided
from tests.support.serving import Serve, copy_sqlite_template
from tests.support.waiting import wait_until
from tests.support.world import Caller


def test_ctrl_c_repeats_an_open_request_after_its_deadline_without_using_an_attempt(
    serve: Serve, tmp_path: Path
) -> None:
    runs: list[Delivery] = []
    overlaps: list[bool] = []
    may_finish = Event()

    def handle(delivery: Delivery) -> None:
        overlaps.extend(earlier.lease_remaining_ms > 0 for earlier in runs)
        runs.append(delivery)
        may_finish.wait()

    copy_sqlite_template(database_url := f"sqlite:///{tmp_path}/restante.db")
    served = serve(database_url, settings={"RESTANTE_INSTANCE": str(tmp_path)}, demo=True)
    app, receiver = Flask("endpoint"), Receiver(handle, secrets=[SECRET])
    app.post("/", endpoint="hook")(lambda: receiver.handle_flask(request))
    endpoint = make_server("127.0.0.1", served.port + 1, app, threaded=True)
    Thread(target=endpoint.serve_forever, daemon=True).start()
    try:
        with Client(served.url, *served.demo_credentials("agent")) as agent:
            url = f"http://127.0.0.1:{endpoint.port}/"
            created = agent.callbacks.create(url, SECRET, projects=["demo"], timeout_seconds=20)
        scope = "tenant:callbacks:write"
        admin = served.command.create_service("demo", "admin", scopes=(scope,))
        approver = Caller(served.client, admin["client_id"], admin["client_secret"]).signed_in(
            scope
        )
        assert decided(approver, created.callback_id, "approve").status_code == 200
        wait_until(lambda: runs, "the demo's first event")

        os.killpg(served.process.pid, signal.SIGINT)
        wait_until(lambda: not served.process.is_running(), "the server to exit")
        served.restart()
        wait_until(lambda: len(runs) == 2, "the second request", timeout_seconds=120)
        assert ([run.event.attempts for run in runs], overlaps) == ([1, 1], [False])
    finally:
        may_finish.set()
        endpoint.shutdown()
