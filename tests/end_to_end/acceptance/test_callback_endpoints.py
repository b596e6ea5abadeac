"""Deliver to a real gunicorn, directly and behind a real Caddy."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import trustme

from restante.callbacks.registration.rechallenge import challenge_due
from restante.egress.client import Egress
from restante.egress.connection import ConnectionTimeouts, Connector, create_tls_context
from restante.egress.policy import Policy, parse_allowlist
from restante.notifications.hub import Hub
from restante_server.jobs.callbacks import CallbackJob, start_thread
from tests.blueprints.support.callbacks import SECRET, dispatch_once, make_dispatcher
from tests.restante.callbacks.fakes import VERBS, Hooks
from tests.restante.egress.canned import FakeResolver
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import make_tenant, pass_time
from tests.support.ports import free_port, is_listening
from tests.support.processes import Process
from tests.support.programs import debian
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.sqlite_only, pytest.mark.timeout(600)]

APPLICATION = """
import os, signal, time
from flask import Flask, request
from restante_agent.callbacks import Receiver

def handle(delivery):
    with open("runs", "a") as runs:
        print(delivery.event.sequence_number, file=runs)
    if delivery.payload.get("kills"):
        os.kill(os.getpid(), signal.SIGKILL)
    time.sleep(delivery.payload.get("seconds", 0))

offset = float(os.environ["CLOCK_OFFSET"])
app, receiver = Flask(__name__), Receiver(handle, _clock=lambda: time.time() + offset)
app.post("/")(lambda: receiver.handle_flask(request))
"""
CADDYFILE = """\
{{
    admin off
    auto_https off
}}
https://localhost:{port} {{
    bind 127.0.0.1
    tls cert.pem cert.pem
    reverse_proxy 127.0.0.1:{upstream}
}}
"""


class Site:
    """An approved callback on a local port, and a dispatcher that uses the real network."""

    def __init__(self, database: TestDatabase, folder: Path, stack: ExitStack) -> None:
        self._folder, self._stack, authority = folder, stack, trustme.CA()
        self._port = self._upstream = free_port()
        authority.cert_pem.write_to_path(folder / "ca.pem")
        authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(
            folder / "cert.pem"
        )
        policy = Policy(allowlist=parse_allowlist(f"localhost:{self._port}"))
        self.inbox, self.hooks = (
            make_tenant(database).agent(verbs=VERBS),
            Hooks(database, policy=policy),
        )
        connect = Connector(create_tls_context(folder / "ca.pem"), ConnectionTimeouts())
        egress, hub = Egress(policy, resolver=FakeResolver([["127.0.0.1"]]), connect=connect), Hub()
        database.context.on_notify = hub.publish
        self.dispatcher = make_dispatcher(database, egress, hub)
        self._event_ids: list[bytes] = []

    def register(self, **settings: Any) -> None:
        self.callback = self.hooks.active(
            self.inbox, url=f"https://localhost:{self._port}/", **settings
        )

    def start_caddy(self) -> None:
        self._upstream = free_port()
        config = CADDYFILE.format(port=self._port, upstream=self._upstream)
        (self._folder / "Caddyfile").write_text(config)
        self._start([*skip_if_unavailable(debian.caddy), "run"], self._port)

    def start_gunicorn(self, *options: str) -> None:
        (self._folder / "endpoint.py").write_text(APPLICATION)
        if self._upstream == self._port:
            options += ("--certfile=cert.pem",)
        command = [
            sys.executable,
            "-m",
            "gunicorn",
            "--preload",
            f"--bind=127.0.0.1:{self._upstream}",
        ]
        self._start([*command, *options, "endpoint:app"], self._upstream)

    def start_job(self) -> None:
        self.dispatcher.start_thread = start_thread
        job = CallbackJob(self.dispatcher)
        job.start()
        self._stack.callback(job.stop)

    def publish(self, count: int, payload: bytes = b"{}", **fields: Any) -> None:
        events = [self.inbox.publication(payload=payload, backoff=(1, 2), **fields)] * count
        self._event_ids += [event.event_id for event in self.inbox.publish_many(events)]

    def list_states(self) -> list[tuple[str, int]]:
        self.inbox.run_due()
        return [(e["status"], e["attempts"]) for e in map(self.inbox.read, self._event_ids)]

    def wait_for_endings(self) -> list[str]:
        def list_endings() -> list[str]:
            statuses = [status for status, _ in self.list_states()]
            return statuses if set(statuses) <= {"completed", "quarantined"} else []

        return wait_until(list_endings, "every event to end", timeout_seconds=400)

    def count_runs(self, number: int) -> int:
        return (self._folder / "runs").read_text().split().count(str(number))

    def _start(self, command: list[str], port: int) -> None:
        variables = {
            "HOME": str(self._folder),
            "RESTANTE_CALLBACK_SECRET": SECRET,
            "CLOCK_OFFSET": str(self.inbox.database.clock_offset.total_seconds()),
        }
        process = Process(
            command, log=self._folder / f"{port}.log", env=variables, cwd=self._folder
        )
        self._stack.callback(process.kill_group)
        wait_until(lambda: is_listening(port), f"{command[0]} to listen")


@pytest.fixture(params=["direct", "caddy"])
def site(database: TestDatabase, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Site]:
    with ExitStack() as stack:
        site = Site(database, tmp_path, stack)
        if request.param == "caddy":
            site.start_caddy()
        yield site


def test_endpoint_that_is_down_for_a_weekend_loses_no_attempt(site: Site) -> None:
    site.register()
    site.publish(15, max_attempts=1)
    for _ in range(75):
        dispatch_once(site.dispatcher)
        challenge_due(site.dispatcher.sender.challenger, limit=1)
        pass_time(site.inbox.database, 3_600)
    assert site.list_states() == [("pending", 0)] * 15
    assert site.hooks.attempts(site.callback) in ([("failed", None)] * 10, [("failed", 502)] * 10)
    site.start_gunicorn()
    site.start_job()
    assert site.wait_for_endings() == ["completed"] * 15


@pytest.mark.long_simulation(reason="The handlers really work for a minute.")
def test_one_synchronous_worker_finishes_its_backlog_except_the_event_that_kills_it(
    site: Site,
) -> None:
    site.register(timeout_seconds=3)
    site.start_gunicorn()
    site.publish(15, b'{"seconds": 1}')
    site.publish(1, b'{"kills": true}')
    site.publish(15, b'{"seconds": 1}')
    site.start_job()
    assert site.wait_for_endings() == ["completed"] * 15 + ["quarantined"] + ["completed"] * 15


def test_event_that_kills_the_worker_on_a_kept_connection_runs_once_for_its_attempt(
    site: Site,
) -> None:
    site.register(max_in_flight=1)
    site.start_gunicorn("--threads=2")
    site.publish(2)
    site.publish(1, b'{"kills": true}', max_attempts=1)
    site.publish(2)
    site.start_job()
    assert site.wait_for_endings() == ["completed"] * 2 + ["quarantined"] + ["completed"] * 2
    assert [site.count_runs(number) for number in range(1, 6)] == [1] * 5
