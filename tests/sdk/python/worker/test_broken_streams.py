"""Workers of both SDKs behind an nginx that breaks the stream in a different way on each port."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import asdict, replace
from pathlib import Path

import pytest

from restante_agent import Agent, Publication
from tests.sdk.js.node_tests import PACKAGE
from tests.sdk.python.agents import running
from tests.sdk.python.real_server import Account, SdkServer
from tests.support.ports import free_port, is_free
from tests.support.processes import Process
from tests.support.programs import debian
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

FORWARD = "proxy_pass http://restante;"
BUFFER = f"proxy_buffering on; proxy_ignore_headers X-Accel-Buffering; {FORWARD}"
STREAM = "default_type text/event-stream;"
READY = r'event: ready\ndata: {"epoch":"","head":0,"claimable":0,"heartbeat_seconds":3600}\n\n'
FAULTS = {
    "buffered": BUFFER,
    "compressed": f"gzip on; gzip_types text/event-stream; {BUFFER}",
    "stalled": f"{STREAM} limit_rate_after 500; limit_rate 1; return 200 '{READY}:{'.' * 2000}';",
    "idle-timeout": f"proxy_read_timeout 200ms; {FORWARD}",
    "no-authorization": f"proxy_set_header Authorization ''; {FORWARD}",
    "wrong-path": f"rewrite ^ /api/v1/elsewhere break; {FORWARD}",
    "wrong-method": f"proxy_method POST; {FORWARD}",
    "html": "default_type text/html; return 200 '<h1>Blocked</h1>';",
    "json": "default_type application/json; return 200 '{}';",
    "bad-frame": rf"{STREAM} return 200 'event: ready\ndata: <html>\n\n';",
    "bad-encoding": f"add_header Content-Encoding gzip; {FORWARD}",
    "redirect": "return 302 /portal;",
    "closed": "return 444;",
    **{f"status-{status}": f"return {status};" for status in (204, 401, 403, 404, 429, 502)},
}
JAVASCRIPT = """
import { Agent, Client } from "./node.js";

for (const { url, client_id: clientId, client_secret: clientSecret } of JSON.parse(process.env.ACCOUNTS)) {
  const client = new Client({ baseUrl: url, clientId, clientSecret, state: "memory" });
  new Agent(client, () => "done").run({ handleSignals: false }).catch(console.error);
}
"""


@pytest.fixture
def accounts(real_server: SdkServer, tmp_path: Path, sdk: str) -> Iterator[dict[str, Account]]:
    """Start nginx, and return an agent for each fault."""
    ports = {name: free_port() for name in FAULTS}
    servers = "\n".join(
        f"server {{ listen 127.0.0.1:{port}; access_log {name}.log;"
        f" location / {{ {FORWARD} }} location ~ /subscribe$ {{ {FAULTS[name]} }} }}"
        for name, port in ports.items()
    )
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    (tmp_path / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid pid; events {{}}
        http {{
            {" ".join(f"{kind}_temp_path {kind};" for kind in kinds)}
            upstream restante {{ server {real_server.served.url.removeprefix("http://")}; }}
            proxy_http_version 1.1;
            proxy_read_timeout 1h;
            proxy_set_header Host $http_host;
            {servers}
        }}""")
    command = [
        *skip_if_unavailable(debian.nginx),
        "-p",
        str(tmp_path),
        "-e",
        "stderr",
        "-c",
        "nginx.conf",
    ]
    nginx = Process(command, log=tmp_path / "nginx.log")
    try:
        wait_until(lambda: not any(map(is_free, ports.values())), "nginx to listen")
        yield {
            name: replace(real_server.agent(), url=f"http://127.0.0.1:{port}")
            for name, port in ports.items()
        }
    finally:
        nginx.kill_group()


@pytest.mark.parametrize("sdk", ["python", "javascript"])
def test_worker_finds_events_by_polling(
    real_server: SdkServer, accounts: dict[str, Account], tmp_path: Path, sdk: str
) -> None:
    with ExitStack() as stack:
        if sdk == "python":
            for account in accounts.values():
                client = stack.enter_context(account.client(state_dir=tmp_path))
                stack.enter_context(running(Agent(client, lambda _: "done", state_dir=tmp_path)))
        else:
            env = os.environ | {"ACCOUNTS": json.dumps(list(map(asdict, accounts.values())))}
            command = [skip_if_unavailable(node), "--input-type=module", "--eval", JAVASCRIPT]
            workers = Process(command, log=tmp_path / "node.log", env=env, cwd=PACKAGE)
            stack.callback(workers.kill_group)
        sender = stack.enter_context(real_server.agent().client(state_dir=tmp_path))
        event_ids = {}
        for name, account in accounts.items():
            log = tmp_path / f"{name}.log"
            wait_until(lambda log=log: log.read_text().count("/claim ") >= 2, f"a poll ({name})")
            sent = sender.publish(
                Publication(recipients=[account.client_id], payload={"type": "n"})
            )
            event_ids[name] = sent.events[0].event_id
        for name, event_id in event_ids.items():
            assert sender.wait_for_result(event_id, timeout=60) == "done", name


@pytest.mark.parametrize("sdk", ["python"])
def test_worker_warns_of_a_proxy_that_closes_idle_streams(
    accounts: dict[str, Account], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with (
        accounts["idle-timeout"].client(state_dir=tmp_path) as client,
        running(Agent(client, lambda _: "done", state_dir=tmp_path)),
    ):
        wait_until(lambda: "close idle connections" in caplog.text, "a warning", timeout_seconds=90)
