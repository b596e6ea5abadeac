"""Build the commands for a first callback, which the demo and an empty list of callbacks show."""

from __future__ import annotations

import shlex
import sys
from dataclasses import dataclass
from pathlib import Path

from sqlalchemy.orm import Session

from blueprints.console.common import current_user
from blueprints.console.common.user import is_local_demo
from restante.callbacks.access import load_active_agents
from restante.callbacks.secrets import CREATE_SECRET
from restante.permissions.scopes import ScopeAction
from restante_server.app_root import APP_ROOT
from restante_server.cli.demo import AGENT, shorten_path
from restante_server.demo import TENANT
from restante_server.extensions import app_state

_EXAMPLE = APP_ROOT / "examples" / "callback_receiver.py"


@dataclass(frozen=True, slots=True)
class CallbackCommands:
    """Shell commands. Only a demo has `publish`, and only a demo in a clone has `start`."""

    register: str
    start: str | None = None
    publish: str | None = None
    needs_scope: bool = False
    create_secret: str = CREATE_SECRET


def build_commands(project: str | None = None, *, needs_scope: bool = True) -> CallbackCommands:
    """Return the commands for any agent. `project` is needed if it is not the agent's default."""
    option = f" --project {project}" if project else ""
    register = f"restante-agent callback register {_choose_url()}{option}"
    return CallbackCommands(register, needs_scope=needs_scope)


def load_agent_commands(session: Session, agent_id: bytes) -> CallbackCommands:
    """Return the commands for one agent."""
    agent = load_active_agents(session, [agent_id]).get(agent_id)
    if agent is None or not (projects := agent.allowed_projects(ScopeAction.CALLBACK)):
        return build_commands()
    if agent.name == AGENT and (commands := build_demo_commands()):
        return commands
    slugs = [project.slug for project in projects]
    return build_commands(None if agent.default_project in slugs else slugs[0], needs_scope=False)


def build_demo_commands() -> CallbackCommands | None:
    """Return complete commands for the demo's agent, or None outside the local demo."""
    port = app_state().egress.policy.demo_port
    if port is None or not is_local_demo() or current_user.member.tenant_name != TENANT:
        return None
    start = _run_as("agent", "flask", f"--app {_quote(_EXAMPLE)} run --port {port}")
    register = f"callback register {_choose_url()}"
    publish = f"""publish --to {AGENT} --type greeting '{{"text": "Hello"}}'"""
    return CallbackCommands(
        start=start if _EXAMPLE.exists() else None,
        register=_run_as("agent", "restante-agent", register),
        publish=_run_as("producer", "restante-agent", publish),
    )


def _choose_url() -> str:
    port = app_state().egress.policy.demo_port
    return "https://hooks.example.com/hook" if port is None else f"http://127.0.0.1:{port}/hook"


def _run_as(client: str, program: str, arguments: str) -> str:
    credentials = app_state().settings.instance / f"demo-{client}.env"
    return f"(. {_quote(credentials)} && {_quote(Path(sys.executable).with_name(program))} {arguments})"


def _quote(path: Path) -> str:
    return shlex.quote(shorten_path(path))
