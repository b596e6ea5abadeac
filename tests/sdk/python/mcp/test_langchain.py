"""LangChain's MCP adapters with their default options."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from blueprints.mcp.tools import TOOLS
from tests.sdk.python.mcp.mcp_client import ALL_GRANTS, publish_note
from tests.sdk.python.real_server import Account, SdkServer
from tests.support.programs import langchain_clients, npm
from tests.support.programs.unavailable import skip_if_unavailable

pytestmark = pytest.mark.large_download(reason="installs LangChain for Python and JavaScript")


def run_client(agent: Account, state: Path, *argv: str | Path) -> str:
    variables = agent.environment(state).items()
    connection = {
        "transport": "stdio",
        "command": str(Path(sys.executable).with_name("restante-agent")),
        "args": ["mcp"],
        "env": {name: value for name, value in variables if name.startswith("RESTANTE_")},
    }
    return subprocess.check_output([*argv, json.dumps(connection)], text=True)


def test_client_that_starts_the_proxy_for_each_call_completes_its_event(
    real_server: SdkServer, tmp_path: Path
) -> None:
    python = skip_if_unavailable(langchain_clients.install_python)
    agent = SdkServer(real_server.served, require_signatures=True).agent(*ALL_GRANTS)
    event_id = publish_note(agent)
    run_client(agent, tmp_path, python, langchain_clients.HERE / "handle_event.py")
    with agent.client() as client:
        receipt = client.receipts.get(event_id)
    assert (receipt.status, receipt.attempts, receipt.result) == ("completed", 1, {"text": "Done."})


def test_every_tool_can_be_sent_to_vertex_ai(real_server: SdkServer, tmp_path: Path) -> None:
    modules = skip_if_unavailable(langchain_clients.install_javascript)
    (tmp_path / "node_modules").symlink_to(modules)
    script = shutil.copy(langchain_clients.HERE / "bind_tools.mjs", tmp_path)
    output = run_client(real_server.agent(), tmp_path, skip_if_unavailable(npm.node), script)
    assert [name.removeprefix("restante_") for name in json.loads(output)] == list(TOOLS)
