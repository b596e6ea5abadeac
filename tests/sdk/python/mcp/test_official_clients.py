"""The official Python and TypeScript MCP clients, over HTTP and through the stdio proxy."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import anyio
import httpx2
import pytest
from mcp import Client, StdioServerParameters
from mcp.client.streamable_http import streamable_http_client

from blueprints.mcp.tools import TOOLS
from tests.docs.pages import blocks
from tests.sdk.python.mcp.mcp_client import publish_note
from tests.sdk.python.real_server import PROJECT, Account, SdkServer
from tests.support.paths import ROOT
from tests.support.programs.mcp_conformance.install import HERE, install_conformance_suite
from tests.support.programs.unavailable import skip_if_unavailable

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120, func_only=True)]

VERSION_BY_MODE = {"auto": "2026-07-28", "legacy": "2025-11-25"}
Seen = dict[str, Any]


@pytest.fixture(scope="module")
def agent(real_server: SdkServer) -> Account:
    return real_server.agent()


@pytest.fixture(params=["http", "stdio"])
def server(request: pytest.FixtureRequest, agent: Account, tmp_path: Path) -> dict[str, Any]:
    """Return the URL and a token, or the documented configuration of the proxy."""
    if request.param == "http":
        return {"url": f"{agent.url}/mcp", "token": agent.fetch_token()}
    (block,) = [b for b in blocks(ROOT / "docs/reference/mcp.md") if '"command"' in b.text]
    documented = json.loads(block.text)["mcpServers"]["restante"]
    env = {**agent.environment(tmp_path), "RESTANTE_PROJECT": PROJECT}
    return {
        "command": str(Path(sys.executable).with_name(documented["command"])),
        "args": documented["args"],
        "env": {name: env[name] for name in (*documented["env"], "RESTANTE_STATE_DIR")},
    }


@pytest.fixture(scope="module")
def node_and_modules() -> tuple[Path, Path]:
    return skip_if_unavailable(install_conformance_suite)


def check(agent: Account, event_id: str, mode: str, seen: Seen) -> None:
    assert (seen["version"], seen["failed"]) == (VERSION_BY_MODE[mode], True)
    assert seen["tools"] == list(TOOLS)
    assert "PAYLOAD-MARKER" in seen["text"]
    with agent.client() as client:
        assert client.receipts.get(event_id).raw["result"] == "done"


@pytest.mark.parametrize("mode", VERSION_BY_MODE)
def test_python_client_claims_and_acks(agent: Account, server: dict[str, Any], mode: str) -> None:
    async def run() -> Seen:
        headers = {"Authorization": f"Bearer {server.get('token')}"}
        async with (
            httpx2.AsyncClient(headers=headers, timeout=60) as http,
            Client(
                streamable_http_client(server["url"], http_client=http)
                if "url" in server
                else StdioServerParameters(**server),
                mode=mode,
            ) as client,
        ):
            tools = (await client.list_tools()).tools
            claim = await client.call_tool("claim")
            failure = await client.call_tool("ack", {"lease": "unknown"})
            lease = claim.structured_content["leases"][0]["lease"]
            await client.call_tool("ack", {"lease": lease, "result": "done"})
            return {
                "version": client.protocol_version,
                "tools": [tool.name for tool in tools],
                "text": claim.content[0].text,
                "failed": failure.is_error,
            }

    event_id = publish_note(agent, task="PAYLOAD-MARKER")
    check(agent, event_id, mode, anyio.run(run))


@pytest.mark.parametrize("mode", VERSION_BY_MODE)
def test_typescript_client_claims_and_acks(
    agent: Account, server: dict[str, Any], node_and_modules: tuple[Path, Path], mode: str
) -> None:
    node, modules = node_and_modules
    event_id = publish_note(agent, task="PAYLOAD-MARKER")
    options = json.dumps({**server, "modules": str(modules), "mode": mode})
    run = subprocess.run(
        [node, HERE / "client.mjs", options], capture_output=True, text=True, check=False
    )
    assert run.returncode == 0, run.stderr
    check(agent, event_id, mode, json.loads(run.stdout))
