"""The command groups whose commands come from several modules."""

from __future__ import annotations

from restante.models.accounts import PrincipalKind
from restante_server.cli import accounts, tenants
from restante_server.cli.access import build_access_commands, build_scope_commands
from restante_server.cli.base import Group
from restante_server.cli.erasure import erase_agent

tenant = Group(
    "tenant",
    [accounts.list_all_tenants, accounts.tenant_create, *tenants.COMMANDS],
    help="Manage tenants, which are isolated from each other.",
)
project = Group(
    "project",
    [accounts.list_tenant_projects, accounts.project_create, accounts.update_project],
    help="Manage projects, which group events and permissions.",
)
agent = Group(
    "agent",
    [
        accounts.list_agents,
        accounts.show_agent,
        accounts.update_agent,
        accounts.agent_create,
        *build_scope_commands(PrincipalKind.AGENT),
        erase_agent,
        *build_access_commands(PrincipalKind.AGENT),
    ],
    help="Manage agents: clients that have an inbox.",
)
service = Group(
    "service",
    [
        accounts.list_services,
        accounts.service_create,
        *build_scope_commands(PrincipalKind.SERVICE),
        *build_access_commands(PrincipalKind.SERVICE),
    ],
    help="Manage services: clients without an inbox, such as senders.",
)
