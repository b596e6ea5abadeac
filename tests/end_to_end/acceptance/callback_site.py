"""A callback whose endpoint is one of the SDKs' receivers, directly or behind a real proxy."""

from __future__ import annotations

import os
import sys
from contextlib import ExitStack
from pathlib import Path
from string import Template
from typing import Any

import trustme

from restante.egress.client import Egress
from restante.egress.connection import ConnectionTimeouts, Connector, create_tls_context
from restante.egress.policy import Policy, parse_allowlist
from restante.models.callbacks import Callback
from restante.notifications.hub import Hub
from restante_server.jobs.callbacks import CallbackJob, start_thread
from tests.blueprints.support.callbacks import SECRET, make_dispatcher
from tests.restante.callbacks.fakes import VERBS, Hooks
from tests.restante.egress.canned import FakeResolver
from tests.sdk.js.node_tests import with_package
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import make_tenant
from tests.support.ports import free_port, is_listening
from tests.support.processes import Process
from tests.support.programs import debian
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

# Both handlers log each run. They work for `seconds`, and for as long as the file `hold` exists.
PYTHON_RECEIVER = """
import os, signal, time
from flask import Flask, request
from restante_agent.callbacks import Receiver

def handle(delivery):
    with open("runs", "a") as runs:
        print(delivery.event.sequence_number, file=runs)
    while os.path.exists("hold"):
        time.sleep(0.02)
    if delivery.payload.get("crashes"):
        os.killpg(0, signal.SIGKILL)
    if delivery.payload.get("kills_worker"):
        os.kill(os.getpid(), signal.SIGKILL)
    delivery.wait_stopped(delivery.payload.get("seconds", 0))

offset = float(os.environ["CLOCK_OFFSET"])
app, receiver = Flask(__name__), Receiver(handle, _clock=lambda: time.time() + offset)
app.post("/")(lambda: receiver.handle_flask(request))
"""
JAVASCRIPT_RECEIVER = """
import { appendFileSync, existsSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { Receiver } from "restante-agent/callbacks";

async function handle({ event, payload, signal }) {
  appendFileSync("runs", `${event.sequence_number}\\n`);
  while (existsSync("hold")) await sleep(20);
  if (payload.crashes) await new Promise(() => setTimeout(() => payload.missing.field));
  await sleep(1000 * (payload.seconds ?? 0), null, { signal });
}

createServer(new Receiver(handle).handleNode).listen(process.argv[2], "127.0.0.1");
"""
CADDYFILE = """\
{
    admin off
    auto_https off
}
https://localhost:$port {
    bind 127.0.0.1
    tls cert.pem cert.pem
    root * $folder
    @ok file /maintenance-200
    respond @ok "<h1>Back soon</h1>" 200
    @unavailable file /maintenance-503
    respond @unavailable "<h1>Back soon</h1>" 503
    reverse_proxy 127.0.0.1:$upstream {
        $directive
    }
}
"""
NGINX_CONF = """\
$user
daemon off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    limit_req_zone $$binary_remote_addr zone=hooks:1m rate=5r/s;
    server {
        listen 127.0.0.1:$port ssl;
        ssl_certificate cert.pem;
        ssl_certificate_key cert.pem;
        if (-f $folder/maintenance-200) { return 200 "<h1>Back soon</h1>"; }
        if (-f $folder/maintenance-503) { return 503; }
        location / {
            proxy_pass http://127.0.0.1:$upstream;
            $directive
        }
    }
}
"""


class Site:
    """An approved callback on a local port, and a dispatcher that uses the real network.

    Args:
        proxy: `caddy`, `nginx`, or None for a receiver that serves TLS itself.
        sdk: `python` or `javascript`.
    """

    def __init__(
        self, database: TestDatabase, folder: Path, stack: ExitStack, proxy: str | None, sdk: str
    ) -> None:
        self.folder, self.proxy, self._sdk, self._stack = folder, proxy, sdk, stack
        self._port, authority = free_port(), trustme.CA()
        self._upstream = free_port() if proxy else self._port
        authority.cert_pem.write_to_path(folder / "ca.pem")
        authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(
            folder / "cert.pem"
        )
        with_package(folder)
        (folder / "endpoint.py").write_text(PYTHON_RECEIVER)
        (folder / "endpoint.mjs").write_text(JAVASCRIPT_RECEIVER)
        (folder / "runs").touch()
        policy = Policy(allowlist=parse_allowlist(f"localhost:{self._port}"))
        self.inbox = make_tenant(database).agent(verbs=VERBS)
        self.hooks = Hooks(database, policy=policy)
        connect = Connector(create_tls_context(folder / "ca.pem"), ConnectionTimeouts())
        egress, hub = Egress(policy, resolver=FakeResolver([["127.0.0.1"]]), connect=connect), Hub()
        database.context.on_notify = hub.publish
        self.dispatcher = make_dispatcher(database, egress, hub)
        self._event_ids: list[bytes] = []

    def register(self, **settings: Any) -> None:
        url = f"https://localhost:{self._port}/"
        self.callback = self.hooks.active(self.inbox, url=url, **settings)

    def start_proxy(self, *, caddy: str = "", nginx: str = "") -> None:
        """Start the site's proxy, if it has one. Each argument is a further directive."""
        file = self.folder / "proxy.conf"
        values = {"port": self._port, "upstream": self._upstream, "folder": self.folder}
        if self.proxy == "caddy":
            file.write_text(Template(CADDYFILE).substitute(values, directive=caddy))
            options = ["run", "--adapter=caddyfile", f"--config={file}"]
            self._start([*skip_if_unavailable(debian.caddy), *options], self._port)
        elif self.proxy == "nginx":
            user = "" if os.geteuid() else "user root;"
            file.write_text(Template(NGINX_CONF).substitute(values, directive=nginx, user=user))
            options = ["-p", str(self.folder), "-e", "stderr", "-c", str(file)]
            self._start([*skip_if_unavailable(debian.nginx), *options], self._port)

    def start_receiver(self, *, threads: int = 12, secret: str = SECRET) -> None:
        if self._sdk == "javascript":
            command = [skip_if_unavailable(node), "endpoint.mjs", str(self._upstream)]
        else:
            command = [sys.executable, "-m", "gunicorn", "--preload", "endpoint:app"]
            command += [f"--bind=127.0.0.1:{self._upstream}", f"--threads={threads}"]
            command += [] if self.proxy else ["--certfile=cert.pem"]
        self.receiver = self._start(command, self._upstream, secret)

    def stop_receiver(self) -> None:
        self.receiver.kill_group()
        wait_until(lambda: not is_listening(self._upstream), "the receiver to stop")

    def start_job(self) -> None:
        self.dispatcher.start_thread = start_thread
        job = CallbackJob(self.dispatcher)
        job.start()
        self._stack.callback(job.stop)

    def publish(self, count: int, payload: bytes = b"{}", **fields: Any) -> None:
        events = [self.inbox.publication(payload=payload, backoff=(1, 2), **fields)] * count
        self._event_ids += [event.event_id for event in self.inbox.publish_many(events)]

    def load_callback(self) -> Callback:
        return self.hooks.now(self.callback)

    def list_attempts(self) -> list[tuple[str, int | None]]:
        return self.hooks.attempts(self.callback)

    def list_states(self) -> list[tuple[str, int]]:
        self.inbox.run_due()
        return [(e["status"], e["attempts"]) for e in map(self.inbox.read, self._event_ids)]

    def list_runs(self) -> list[int]:
        """Return the sequence number of each event that a handler has started."""
        return [int(line) for line in (self.folder / "runs").read_text().split()]

    def wait_for_pause(self) -> None:
        """Wait until the callback is paused, and the results of all its requests are stored."""
        wait_until(
            lambda: self.load_callback().is_paused and not self.dispatcher.loops,
            "the callback to pause",
        )

    def wait_for_endings(self) -> list[str]:
        def list_endings() -> list[str]:
            statuses = [status for status, _ in self.list_states()]
            return statuses if set(statuses) <= {"completed", "quarantined"} else []

        return wait_until(list_endings, "every event to end", timeout_seconds=400)

    def _start(self, command: list[str], port: int, secret: str = "") -> Process:
        variables = {
            "HOME": str(self.folder),
            "RESTANTE_CALLBACK_SECRET": secret,
            "CLOCK_OFFSET": str(self.inbox.database.clock_offset.total_seconds()),
        }
        process = Process(command, log=self.folder / f"{port}.log", env=variables, cwd=self.folder)
        self._stack.callback(process.kill_group)
        wait_until(lambda: is_listening(port), f"{command[0]} to listen")
        return process
