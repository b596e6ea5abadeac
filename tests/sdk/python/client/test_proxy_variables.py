"""HTTP_PROXY, HTTPS_PROXY and ALL_PROXY in both SDKs: a tunnel to remote servers, never loopback."""

from __future__ import annotations

import os
import select
import socket
import subprocess
import sys
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
import trustme

from restante_agent import Client, ConfigurationError
from restante_agent._internal.urls import is_loopback
from tests.end_to_end.acceptance.proxies import Nginx
from tests.sdk.js.node_tests import with_package
from tests.sdk.python.command_line import COMMAND
from tests.sdk.python.real_server import SdkServer
from tests.support.ports import free_port
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable

pytestmark = pytest.mark.slow

REMOTE = "inbox.example"
PYTHON = """
import anyio, os
from restante_agent import AsyncClient, Client
from restante_agent.callbacks import make_key_fetcher

async def main():
    async with AsyncClient() as client:
        await client.inbox.stats()

with Client() as client, client.subscribe() as stream:
    next(iter(stream))
anyio.run(main)
make_key_fetcher(os.environ["RESTANTE_URL"])()
"""
JAVASCRIPT = """
import { Client } from "restante-agent";
// Stands for the Node versions and global dispatchers that send every request to the proxy.
globalThis.fetch = () => { throw new Error("the global fetch was used"); };
const client = new Client({ maxRetries: 0 });
await client.inbox.stats();
for await (const frame of await client.subscribe()) break;
"""


class ConnectProxy(ThreadingHTTPServer):
    """Records each request line with its credentials, and tunnels every CONNECT to `target_port`."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _ProxyHandler)
        self.requests: list[tuple[str, str, str | None]] = []
        self.target_port: int | None = None
        url = f"http://user:p%40ss@127.0.0.1:{self.server_address[1]}"
        self.variables = dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"), url)


class _ProxyHandler(BaseHTTPRequestHandler):
    server: ConnectProxy

    def do_CONNECT(self) -> None:
        self.server.requests.append((self.command, self.path, self.headers["proxy-authorization"]))
        if self.command != "CONNECT" or self.server.target_port is None:
            self.send_error(403)
            return
        with socket.create_connection(("127.0.0.1", self.server.target_port)) as upstream:
            self.send_response(200)
            self.end_headers()
            peers = {self.connection: upstream, upstream: self.connection}
            while data := (source := select.select(list(peers), [], [])[0][0]).recv(65_536):
                peers[source].sendall(data)

    do_GET = do_POST = do_CONNECT  # noqa: N815 - names of the base class

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def proxy() -> Iterator[ConnectProxy]:
    with ConnectProxy() as server:
        Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def env(real_server: SdkServer, proxy: ConnectProxy, tmp_path: Path) -> dict[str, str]:
    """An agent's environment with every proxy variable set, and without NO_PROXY."""
    inherited = real_server.agent().environment(with_package(tmp_path))
    kept = {name: value for name, value in inherited.items() if not name.lower().endswith("_proxy")}
    return kept | proxy.variables | {"NODE_USE_ENV_PROXY": "1"}


@pytest.fixture(params=["python", "javascript"])
def program(request: pytest.FixtureRequest) -> list[str]:
    if request.param == "python":
        return [sys.executable, "-c", PYTHON]
    return [skip_if_unavailable(node), "--input-type=module", "--eval", JAVASCRIPT]


def run(argv: list[str], env: dict[str, str]) -> subprocess.CompletedProcess[str]:
    folder = env["RESTANTE_STATE_DIR"]
    return subprocess.run(
        argv, env=env, cwd=folder, capture_output=True, text=True, timeout=90, check=False
    )


def test_loopback_is_not_reached_through_the_proxy(
    proxy: ConnectProxy, env: dict[str, str], program: list[str]
) -> None:
    done = run(program, env)
    assert (done.returncode, proxy.requests) == (0, []), done.stderr


def test_login_uses_the_proxy_for_a_remote_server_only(
    proxy: ConnectProxy, env: dict[str, str]
) -> None:
    for url in ("http://127.0.0.1:1", "https://inbox.localhost:1", f"https://{REMOTE}"):
        done = run([*COMMAND, "login", "--url", url], env)
        assert done.returncode == 6, done.stderr
    assert [target for _, target, _ in proxy.requests] == [f"{REMOTE}:443"]
    assert "the proxy rejected the connection" in done.stderr


def test_remote_server_is_reached_through_a_tunnel(
    real_server: SdkServer,
    proxy: ConnectProxy,
    env: dict[str, str],
    program: list[str],
    tmp_path: Path,
) -> None:
    skip_if_unavailable(Nginx.program)
    authority, trusted = trustme.CA(), str(tmp_path / "ca.pem")
    authority.cert_pem.write_to_path(trusted)
    upstream = real_server.served.url.removeprefix("http://")
    nginx = Nginx(tmp_path / "nginx", authority.issue_cert(REMOTE), upstream, free_port())
    proxy.target_port = nginx.port
    env |= {"SSL_CERT_FILE": trusted, "NODE_EXTRA_CA_CERTS": trusted}
    try:
        done = run(program, env | {"RESTANTE_URL": f"https://{REMOTE}"})
    finally:
        nginx.stop()
    assert done.returncode == 0, done.stderr
    assert set(proxy.requests) == {("CONNECT", f"{REMOTE}:443", "Basic dXNlcjpwQHNz")}


def test_javascript_honours_no_proxy_and_reports_a_refused_tunnel(
    proxy: ConnectProxy, env: dict[str, str]
) -> None:
    argv = [skip_if_unavailable(node), "--input-type=module", "--eval", JAVASCRIPT]
    env["RESTANTE_URL"] = f"https://{REMOTE}"
    assert "global fetch was used" in run(argv, env | {"NO_PROXY": "other, .example"}).stderr
    assert proxy.requests == []
    assert "rejected the connection: 403" in run(argv, env).stderr


def test_unusable_proxy_is_reported_without_its_password(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HTTPS_PROXY", "gopher://user:hunter2@proxy.example")
    with pytest.raises(ConfigurationError, match="HTTPS_PROXY") as caught:
        Client(f"https://{REMOTE}", "svc_1", "secret")
    assert "hunter2" not in str(caught.value)


def test_loopback_hosts() -> None:
    local = ["localhost", "LOCALHOST.", "a.localhost", "127.9.9.9", "127.1", "::1", "::ffff:7f00:1"]
    remote = ["localhost.example", "notlocalhost", "127.0.0.1.example", "128.0.0.1", "::2", ""]
    assert [host for host in local + remote if is_loopback(host)] == local
