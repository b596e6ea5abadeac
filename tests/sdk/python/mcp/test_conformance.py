"""The official MCP conformance suite against `POST /mcp`."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from tests.sdk.python.real_server import SdkServer
from tests.support.programs.mcp_conformance.install import install_conformance_suite
from tests.support.programs.unavailable import skip_if_unavailable

pytestmark = [
    pytest.mark.long_simulation(reason="plays the whole MCP conformance suite"),
    pytest.mark.timeout(120, func_only=True),
]

SCENARIOS: dict[tuple[str, str], set[str]] = {
    ("2026-07-28", "server-stateless"): {
        "sep-2575-http-server-no-independent-requests-on-stream",
        "sep-2575-missing-capability-http-400",
        "sep-2575-server-no-log-without-loglevel",
        "sep-2575-server-rejects-undeclared-capability",
    },
    ("2026-07-28", "http-header-validation"): set(),
    ("2026-07-28", "tools-list"): set(),
    ("2026-07-28", "dns-rebinding-protection"): set(),
    ("2026-07-28", "server-sse-multiple-streams"): set(),
    ("2026-07-28", "caching"): {"sep-2549-prompts-list-caching-hints"},
    ("2025-11-25", "server-initialize"): set(),
    ("2025-11-25", "ping"): set(),
    ("2025-11-25", "tools-list"): set(),
}
"""The checks of each scenario that fail because they need the suite's own tools, prompts or resources."""

NOT_APPLICABLE = {
    "sep-2575-server-honors-notification-filter",
    "sep-2575-server-sends-subscription-ack",
    "sep-2575-server-tags-subscription-id",
}
"""The server offers no subscriptions. The suite skips these checks only if it says so within 800 ms."""


@pytest.fixture(scope="module")
def suite() -> list[Path]:
    node, modules = skip_if_unavailable(install_conformance_suite)
    return [node, modules / "@modelcontextprotocol/conformance/dist/index.js"]


@pytest.fixture(scope="module")
def url(real_server: SdkServer) -> Iterator[str]:
    """The URL of a proxy that only adds a bearer token, for which the suite has no option."""
    token = real_server.agent().fetch_token()

    class AddToken(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            headers = {**self.headers, "Authorization": f"Bearer {token}", "connection": "close"}
            upstream = HTTPConnection("127.0.0.1", real_server.served.port, timeout=60)
            upstream.request(self.command, self.path, body, headers)
            with upstream.getresponse() as response:
                self.send_response_only(response.status)
                for name, value in response.getheaders():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.read())
            upstream.close()

        do_GET = do_DELETE = do_POST  # noqa: N815 - http.server chooses these names

    with ThreadingHTTPServer(("127.0.0.1", 0), AddToken) as proxy:
        Thread(target=proxy.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{proxy.server_port}/mcp"
        proxy.shutdown()


@pytest.mark.parametrize(("version", "scenario"), SCENARIOS)
def test_scenario_passes(
    suite: list[Path], url: str, tmp_path: Path, version: str, scenario: str
) -> None:
    options = ["--url", url, "--spec-version", version, "--scenario", scenario]
    run = subprocess.run(
        [*suite, "server", *options, "--timeout", "100000", "--output-dir", tmp_path],
        capture_output=True,
        text=True,
        check=False,
    )
    reports = list(tmp_path.rglob("checks.json"))
    assert len(reports) == 1, run.stdout + run.stderr
    checks = json.loads(reports[0].read_text())
    failed = {
        check["id"]: check.get("errorMessage")
        for check in checks
        if check["status"] in ("FAILURE", "WARNING") and check["id"] not in NOT_APPLICABLE
    }
    assert failed.keys() == SCENARIOS[version, scenario], failed
    assert any(check["status"] == "SUCCESS" for check in checks)
