"""Create the demo tenant, with an offline agent and a first event waiting in its inbox."""

from __future__ import annotations

import os
import shlex
from dataclasses import dataclass
from pathlib import Path

from sqlalchemy.orm import Session

from restante.accounts.agents import create_agent
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.projects import create_project, load_projects
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant, find_tenant, get_tenant
from restante.audit.entries import IN_PROCESS
from restante.callbacks.secrets import generate_secret
from restante.errors import NotFound
from restante.inbox.events.publication import Publication
from restante.inbox.publishing.publish import publish
from restante.members.accounts import create_member, get_member_by_email
from restante.members.links import create_link
from restante.models.accounts import PrincipalKind
from restante.models.members import LinkPurpose, Role
from restante.operations.instance_dir import write_private
from restante.permissions.principal import Principal
from restante.permissions.scopes import (
    DEFAULT_AGENT_ACTIONS,
    ScopeAction,
    TenantScope,
)
from restante.questions.inboxes import create_approvals_inbox
from restante.storage.transaction import Database
from restante_server.cli.output import build_client_variables, format_exports
from restante_server.demo import PROJECT, TENANT

AGENT = "demo-agent"
GRANTS = [f"agent:{PROJECT}:{action}" for action in (*DEFAULT_AGENT_ACTIONS, ScopeAction.CALLBACK)]
MEMBER = "operator@localhost"
BACKOFF = {"base_seconds": 1.0, "max_seconds": 5.0}
"""Short retry delays, so that a failing event reaches quarantine while the user watches."""
FIRST_EVENT = b'{"text": "This event arrived while you were offline."}'


@dataclass(frozen=True, slots=True)
class Demo:
    """The shell files with the server URL and each client's credentials."""

    agent_file: Path
    producer_file: Path


def make_demo(database: Database, folder: Path, url: str) -> Demo | None:
    """Create the demo tenant on the first start, and keep its credential files up to date.

    Return None if the tenant already exists but the files in `folder` do not.
    """
    files = folder / "demo-agent.env", folder / "demo-producer.env"
    clients = database.run(_create_demo_tenant)
    if clients is not None:
        extras: list[dict[str, str]] = [{"RESTANTE_CALLBACK_SECRET": generate_secret()}, {}]
        for file, client, extra in zip(files, clients, extras, strict=True):
            variables = build_client_variables(url, client.public_id, client.client_secret)
            _write_env_file(file, variables | extra)
    elif not all(file.exists() for file in files):
        return None
    for file in files:
        _update_url(file, url)
    return Demo(*files)


def create_demo_link(database: Database, url: str) -> str:
    """Return a new one-time sign-in link for the demo member, who is created if necessary."""

    def work(session: Session) -> str:
        tenant_id = get_tenant(session, TENANT).id
        try:
            member = get_member_by_email(session, MEMBER, tenant_id)
        except NotFound:
            member = create_member(session, tenant_id, email=MEMBER, role=Role.TENANT_ADMIN)
        return create_link(session, member, LinkPurpose.SIGN_IN)

    return f"{url}/sign-in/{database.run(work)}"


def _create_demo_tenant(session: Session) -> tuple[EnrolledClient, EnrolledClient] | None:
    """Return the new tenant's agent and producer, or None if the tenant already exists."""
    if find_tenant(session, TENANT) is not None:
        return None
    tenant = create_tenant(session, TENANT, require_signatures=False)
    create_project(session, tenant.id, PROJECT, backoff=BACKOFF)
    agent = create_agent(session, tenant.id, name=AGENT, grants=GRANTS)
    scopes = [TenantScope.EVENTS_PUBLISH.value]
    producer = create_service(session, tenant.id, name="demo-producer", scopes=scopes)
    author = Principal(
        tenant_id=tenant.id,
        kind=PrincipalKind.SERVICE,
        id=producer.id,
        name="demo-producer",
        scopes=frozenset({TenantScope.EVENTS_PUBLISH}),
        projects=load_projects(session, tenant.id),
    )
    first = Publication(
        recipients=(agent.id,),
        project=PROJECT,
        type="greeting",
        title="Welcome",
        payload=FIRST_EVENT,
    )
    publish(session, author, [first])
    create_approvals_inbox(session, tenant.id, IN_PROCESS)
    return agent, producer


def _write_env_file(file: Path, variables: dict[str, str]) -> None:
    write_private(file, format_exports(variables) + "\n")


def _read_env_file(file: Path) -> dict[str, str]:
    words = shlex.split(file.read_text())
    return dict(word.split("=", 1) for word in words if "=" in word)


def _update_url(file: Path, url: str) -> None:
    """Update the URL in a credential file, because it may have changed since the first start."""
    variables = _read_env_file(file)
    if variables["RESTANTE_URL"] != url:
        _write_env_file(file, variables | {"RESTANTE_URL": url})


def format_demo_banner(demo: Demo, url: str, agent_program: Path, *, link: str) -> str:
    """Return the startup message, with a sign-in link and commands to try."""
    program = shlex.quote(shorten_path(agent_program))
    command = shlex.quote(shorten_path(agent_program.with_name("restante")))
    agent, producer = (
        shlex.quote(shorten_path(file)) for file in (demo.agent_file, demo.producer_file)
    )
    return f"""
Restante is running at {url}

  Receive events as the demo agent. A new demo has one sample event. In a second terminal, run:

    (. {agent} && {program} listen --print)

  Publish an event to it. In a third terminal, run:

    (. {producer} && {program} publish --to {AGENT} --type greeting '{{"text": "Hello again."}}')

  Sign in to the console. This link works once, within 15 minutes:

    {link}

  Get a new link:  {command} member link --email {MEMBER}
  Documentation:   {url}/docs
"""


def shorten_path(path: Path) -> str:
    """Return the path relative to the working directory if that is shorter."""
    return min(str(path), os.path.relpath(path), key=len)
