"""Both SDKs behind Tinyproxy with a password, and a server whose certificate has a private CA."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import anyio
import anyio.lowlevel
import httpx2
import pytest
import trustme
from click.testing import CliRunner

from restante_agent import AsyncClient, Client, RestanteError
from restante_agent.cli.main import main
from restante_agent.protocol import transport
from restante_agent.protocol.network import CA_VARIABLES, is_exempt
from tests.end_to_end.acceptance.proxies import Nginx
from tests.sdk.js.node_tests import PACKAGE
from tests.sdk.python.real_server import Account, SdkServer
from tests.support.ports import free_port, is_free
from tests.support.processes import Process
from tests.support.programs import debian
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

# This address leads to this machine, but the SDKs do not count it as loopback.
REMOTE = "0.0.0.0"
PASSWORD = "hunter2"
CLOSED = "http://127.0.0.1:9"
PROXY = "http://user:hunter2@{proxy}"
TRUSTED = {"RESTANTE_CA_FILE": "{ca}"}
PROXIED = {"HTTPS_PROXY": PROXY, **TRUSTED}


@dataclass(frozen=True)
class ProxyCase:
    """Settings, and either the way that the requests take or a part of the error message."""

    variables: dict[str, str]
    expected: str
    proxy: str | None = None
    ca_file: str | None = None
    host: str = REMOTE


CASES = {
    "HTTPS_PROXY": ProxyCase(PROXIED, "tunnel"),
    "lower case wins": ProxyCase(
        {**TRUSTED, "https_proxy": PROXY, "HTTPS_PROXY": CLOSED}, "tunnel"
    ),
    "no scheme": ProxyCase(
        {"ALL_PROXY": "user:hunter%32@{proxy}/", "SSL_CERT_FILE": "{ca}"}, "tunnel"
    ),
    "HTTP_PROXY": ProxyCase({"HTTP_PROXY": PROXY, "REQUESTS_CA_BUNDLE": "{ca}"}, "tunnel"),
    "unused variable": ProxyCase({**PROXIED, "ALL_PROXY": "socks4://a"}, "tunnel"),
    "options": ProxyCase({"HTTPS_PROXY": CLOSED, "NO_PROXY": "*"}, "tunnel", PROXY, "{ca}"),
    "empty option": ProxyCase(PROXIED, "direct", proxy=""),
    "NO_PROXY": ProxyCase({**PROXIED, "no_proxy": "a.example, 0.0.0.0/8"}, "direct"),
    "no proxy": ProxyCase({"NODE_EXTRA_CA_CERTS": "{ca}"}, "direct"),
    "loopback": ProxyCase(PROXIED, "direct", proxy=PROXY, host="127.0.0.1"),
    "no password": ProxyCase({**TRUSTED, "HTTPS_PROXY": "{proxy}"}, "user name and password"),
    "wrong password": ProxyCase({"HTTPS_PROXY": "a:hunter2/#@{proxy}"}, "user name and password"),
    "proxy is down": ProxyCase(
        {"HTTPS_PROXY": "a:hunter2@127.0.0.1:9"}, f"{CLOSED} from HTTPS_PROXY"
    ),
    "unknown CA": ProxyCase({}, "set RESTANTE_CA_FILE"),
    "unknown CA in a tunnel": ProxyCase({"HTTPS_PROXY": PROXY}, "set RESTANTE_CA_FILE"),
    "wrong name": ProxyCase(TRUSTED, "the server's certificate", host="localhost"),
    "bad port": ProxyCase(
        {"https_proxy": "a:hunter2@b:99999"}, "https_proxy is not a valid proxy URL"
    ),
    "PAC file": ProxyCase({}, "The proxy option is not a valid", proxy="http://a/proxy.pac"),
    "SOCKS 4": ProxyCase(
        {"ALL_PROXY": "socks4://a:hunter2@b"}, "ALL_PROXY uses the unsupported scheme"
    ),
    "missing CA file": ProxyCase({"SSL_CERT_FILE": "/missing.pem"}, "which cannot be read"),
    "not a CA file": ProxyCase({}, "contains no PEM certificate", ca_file=__file__),
}
NO_PROXY_CASES = [
    *(("a.example.com", rule, True) for rule in ("*", "x example.com", ".EXAMPLE.com.")),
    *(("a.example.com", rule, True) for rule in ("x,*.example.com", "a.example.com:443")),
    *(("a.example.com", rule, False) for rule in ("", ".", "ample.com", "example.com:80", "/:[")),
    *(("10.1.2.3", rule, True) for rule in ("10.1.2.3:443", "10.0.0.0/8", "10.1.2.9/24")),
    *(("10.1.2.3", rule, False) for rule in ("2.3", "10.2.0.0/16", "10.0.0.0/99", "::/0")),
    *(("fd00::1", rule, True) for rule in ("fd00:0::1", "[fd00::1]:443", "fd00::/8")),
    *(("fd00::1", rule, False) for rule in ("[fd00::1]:80", "fe00::/8")),
]
JAVASCRIPT = """
import { readFileSync } from "node:fs";
import { Client, RestanteError } from "./node.js";

const { cases, log } = JSON.parse(readFileSync(0, "utf8"));
const countTunnels = () => readFileSync(log, "utf8").split("Established connection").length;
const results = {};
for (const [name, { variables, options }] of Object.entries(cases)) {
  Object.assign(process.env, variables);
  const before = countTunnels();
  try {
    const client = new Client({ ...options, maxRetries: 0, state: "memory" });
    await client.inbox.stats();
    for await (const frame of await client.subscribe()) break;
    results[name] = countTunnels() > before ? "tunnel" : "direct";
  } catch (error) {
    if (!(error instanceof RestanteError)) throw error;
    results[name] = error.message;
  }
  for (const variable in variables) delete process.env[variable];
}
console.log(JSON.stringify(results));
"""


@dataclass(frozen=True)
class ProxiedNetwork:
    """The running proxy and TLS server."""

    account: Account
    port: int
    proxy: str
    ca_file: Path
    log: Path

    def fill(self, case: ProxyCase) -> tuple[dict[str, str], dict[str, Any]]:
        """Return a case's variables and client options, with the actual addresses."""
        values = {"proxy": self.proxy, "ca": self.ca_file}
        options = {"proxy": case.proxy, "ca_file": case.ca_file}
        return {name: text.format(**values) for name, text in case.variables.items()}, {
            "base_url": f"https://{case.host}:{self.port}",
            "client_id": self.account.client_id,
            "client_secret": self.account.client_secret,
            **{name: text and text.format(**values) for name, text in options.items()},
        }

    def count_tunnels(self) -> int:
        return self.log.read_text().count("Established connection")


@pytest.fixture(scope="module")
def network(
    real_server: SdkServer, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ProxiedNetwork]:
    skip_if_unavailable(Nginx.program)
    program, folder = skip_if_unavailable(debian.tinyproxy), tmp_path_factory.mktemp("network")
    authority, port, log = trustme.CA(), free_port(), folder / "tinyproxy.log"
    authority.cert_pem.write_to_path(str(folder / "ca.pem"))
    (folder / "tinyproxy.conf").write_text(
        f'Port {port}\nListen 127.0.0.1\nBasicAuth user {PASSWORD}\nLogFile "{log}"\nLogLevel Connect\n'
    )
    upstream = real_server.served.url.removeprefix("http://")
    nginx = Nginx(
        folder / "nginx", authority.issue_cert(REMOTE, "127.0.0.1"), upstream, free_port()
    )
    proxy = Process([*program, "-d", "-c", folder / "tinyproxy.conf"], log=folder / "output")
    try:
        wait_until(lambda: log.exists() and not is_free(port), "Tinyproxy to listen")
        yield ProxiedNetwork(
            real_server.agent(), nginx.port, f"127.0.0.1:{port}", folder / "ca.pem", log
        )
    finally:
        proxy.kill_group()
        nginx.stop()


@pytest.fixture(autouse=True)
def _clear_variables(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in list(os.environ):
        if name.lower().endswith("_proxy") or name in CA_VARIABLES:
            monkeypatch.delenv(name)
    monkeypatch.setenv("RESTANTE_STATE_DIR", str(tmp_path))


def run_node(program: str, data: object) -> Any:
    done = subprocess.run(
        [skip_if_unavailable(node), "--input-type=module", "--eval", program],
        input=json.dumps(data),
        cwd=PACKAGE,
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def assert_outcome(name: str, outcome: str) -> None:
    expected = CASES[name].expected
    assert outcome == expected or (" " in expected and expected in outcome), (name, outcome)
    assert PASSWORD not in outcome


def use_client(options: dict[str, Any]) -> None:
    with Client(**options, _sleep=lambda _: None) as client, client.subscribe() as stream:
        next(iter(stream))


def use_async_client(options: dict[str, Any]) -> None:
    async def call() -> None:
        async with AsyncClient(**options, _sleep=lambda _: anyio.lowlevel.checkpoint()) as client:
            await client.inbox.stats()

    anyio.run(call)


@pytest.mark.parametrize("name", CASES)
@pytest.mark.parametrize("use", [use_client, use_async_client])
def test_python_client(
    network: ProxiedNetwork, name: str, use: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    variables, options = network.fill(CASES[name])
    for variable, value in variables.items():
        monkeypatch.setenv(variable, value)
    before = network.count_tunnels()
    try:
        use(options)
        outcome = "tunnel" if network.count_tunnels() > before else "direct"
    except RestanteError as error:
        outcome = str(error)
    assert_outcome(name, outcome)


def test_javascript_client(network: ProxiedNetwork) -> None:
    cases = {}
    for name, case in CASES.items():
        variables, options = network.fill(case)
        names = ("baseUrl", "clientId", "clientSecret", "proxy", "caFile")
        options = dict(zip(names, options.values(), strict=True))
        cases[name] = {"variables": variables, "options": options}
    results = run_node(JAVASCRIPT, {"cases": cases, "log": str(network.log)})
    for name in CASES:
        assert_outcome(name, results[name])


def test_no_proxy_rules_are_the_same_in_both_sdks() -> None:
    program = """
    import { readFileSync } from "node:fs";
    import { isExempt } from "./lib/node_network.js";
    const cases = JSON.parse(readFileSync(0, "utf8"));
    console.log(JSON.stringify(cases.map(([host, rule]) => [host, rule, isExempt(host, 443, rule)])));
    """
    in_python = [(host, rule, is_exempt(host, 443, rule)) for host, rule, _ in NO_PROXY_CASES]
    assert in_python == NO_PROXY_CASES
    assert list(map(tuple, run_node(program, NO_PROXY_CASES))) == NO_PROXY_CASES


def test_failed_handshakes_do_not_use_up_the_pool(
    network: ProxiedNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "LIMITS", httpx2.Limits(max_connections=1))
    monkeypatch.setattr(transport, "POOL_SECONDS", 0)
    with Client(**network.fill(ProxyCase({}, "", proxy=PROXY))[1], max_retries=0) as client:
        for _ in range(2):
            with pytest.raises(RestanteError, match="not trusted"):
                client.inbox.stats()


def test_command_line_options(network: ProxiedNetwork) -> None:
    options = network.fill(CASES["options"])[1]
    account = ["--url", options["base_url"], "--client-id", options["client_id"]]
    route = ["--proxy", options["proxy"], "--ca-file", options["ca_file"]]
    runner = CliRunner(env={"RESTANTE_CLIENT_SECRET": options["client_secret"]})
    before = network.count_tunnels()
    assert runner.invoke(main, ["stats", *account, *route]).exit_code == 0
    assert network.count_tunnels() > before
    assert "set RESTANTE_CA_FILE" in runner.invoke(main, ["login", *account, *route[:2]]).stderr
    assert options["ca_file"] in runner.invoke(main, ["connect", "codex", *route[2:]]).stdout
    refused = runner.invoke(main, ["connect", "codex", *route])
    assert (refused.exit_code != 0, PASSWORD in refused.output) == (True, False)
