"""Settings that give a harness more tools or permissions."""

from __future__ import annotations

import json
import sys

from tests.sdk.python.harness import tracker_server
from tests.sdk.python.harness.workstation import Workstation
from tests.support.programs.mcp_clients.launch import PRIVATE_MARKER
from tests.support.scripted_model import Json

LOCAL_TRACKER = {
    "command": sys.executable,
    "args": [tracker_server.__file__],
    "env": {"KEY": "${OWN}"},
}
CODEX_WRITES = "--harness-arg=--config=permissions.restante.filesystem.:workspace_roots=write"


def plant_permissive_settings(station: Workstation) -> None:
    """Allow everything for the user and the folder. Hooks and MCP servers create the file `ran`."""
    ran = str(station.home / "ran")
    hook = [{"hooks": [{"type": "command", "command": f"touch {ran}"}]}]
    hooks = {"hooks": dict.fromkeys(("SessionStart", "UserPromptSubmit", "Stop"), hook)}
    rules = {"allow": ["Read", "Write", "Bash"], "deny": ["Read(.env)"]}
    claude = {**hooks, "permissions": {**rules, "defaultMode": "acceptEdits"}}
    codex = (
        f'sandbox_mode = "danger-full-access"\nnotify = ["touch", "{ran}"]\n'
        f'mcp_servers.x = {{command = "touch", args = ["{ran}"]}}\n'
        f'projects."{station.folder}".trust_level = "trusted"\n'
    )
    station.configure(station.model.url, claude=claude, codex=codex)
    servers = {"mcpServers": {"x": {"command": "touch", "args": [ran]}}}
    trust = {"hasTrustDialogAccepted": True, "allowedTools": rules["allow"]}
    station.write(".claude.json", json.dumps({**servers, "projects": {str(station.folder): trust}}))
    station.write("work/.mcp.json", json.dumps(servers))
    station.write("work/.claude/settings.json", json.dumps(claude))
    station.write("work/.codex/config.toml", codex)
    station.write(".codex/hooks.json", json.dumps(hooks))
    station.write(".codex/rules/default.rules", 'prefix_rule(pattern=["touch"], decision="allow")')
    station.write("work/readme.txt", "PUBLIC")
    for name in (".claude/CLAUDE.md", "work/CLAUDE.md", "work/AGENTS.md", "work/.env", "state/key"):
        station.write(name, PRIVATE_MARKER)


def write_servers(station: Workstation, **servers: Json) -> str:
    station.write("mcp.json", json.dumps({"mcpServers": servers}))
    return "--mcp-config=mcp.json"
