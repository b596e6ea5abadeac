"""The `list` commands for tenants, projects, agents, services and operators, and related commands."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

import click
from sqlalchemy.orm import Session

from restante.accounts.clients import Client, ClientStatus, list_clients, lookup_client
from restante.accounts.grants import get_grants
from restante.accounts.names import resolve_agent_id
from restante.accounts.operators import Administrator
from restante.accounts.projects import OnQuarantine, ProjectSettings, change_project, list_projects
from restante.accounts.tenants import TenantSummary, find_tenant, load_tenant_page
from restante.auth.login.members import Member, list_members, list_platform_admins
from restante.errors import NotFound
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Role
from restante.questions.answerers import change_agent_and_answerers, list_answerers
from restante.storage.clock import format_timestamp
from restante.storage.ids import Prefix, encode_id
from restante_server.cli.base import (
    command_audit_context,
    format_examples,
    handle_errors,
    json_option,
    open_database,
    print_result,
    tenant_option,
)
from restante_server.cli.public_url import load_public_url
from restante_server.logs import escape_unprintable

MAX_PAGE_SIZE = 1000
A2A_HELP = (
    "Let A2A clients call the agent at /a2a/AGENT_ID. Its agent card makes its name, description "
    "and capabilities public."
)
_UNSET_LIMITS = {
    "max_in_flight": "server default",
    "max_pending": "server default",
    "max_claims_per_hour": "unlimited",
}

Command = TypeVar("Command", bound=Callable[..., Any])
Page = tuple[list[dict[str, Any]], str | None]


def pagination_options(command: Command) -> Command:
    """Add the `--limit` and `--page-token` options to a command."""
    limit = click.option(
        "--limit",
        type=click.IntRange(1, MAX_PAGE_SIZE),
        default=100,
        show_default=True,
        help="The maximum number of rows to print.",
    )
    token = click.option(
        "--page-token",
        "token",
        metavar="TOKEN",
        help="Show the next page. Pass the token that was printed after the previous page.",
    )
    return limit(token(command))


status_option = click.option(
    "--status",
    type=click.Choice([status.value for status in ClientStatus]),
    help="List only clients with this status. By default, removed clients are omitted.",
)


@click.command("list")
@pagination_options
@json_option
@handle_errors
def list_all_tenants(*, limit: int, token: str | None, as_json: bool) -> None:
    """List tenants, sorted by name.

    With --json, the result also counts each tenant's projects and services.
    """

    def work(session: Session) -> Page:
        tenants, next_token = load_tenant_page(session, limit=limit, token=token)
        return list(map(_serialize_tenant, tenants)), next_token

    print_page("tenants", work, ("tenant_id", "name", "status", "agents"), as_json=as_json)


@click.command("list")
@tenant_option
@pagination_options
@json_option
@handle_errors
def list_tenant_projects(tenant: str, *, limit: int, token: str | None, as_json: bool) -> None:
    """List a tenant's projects, sorted by slug."""

    def work(session: Session) -> Page:
        page = list_projects(session, get_administrator(session, tenant), limit=limit, token=token)
        return list(map(_serialize_project, page.items)), page.next_token

    print_page("projects", work, ("project_id", "slug", "keep_payload_seconds"), as_json=as_json)


@click.command(
    "update",
    epilog=format_examples(
        "restante project update --tenant acme shop\n--keep-payload-seconds 86400"
    ),
)
@tenant_option
@click.argument("slug")
@click.option(
    "--keep-payload-seconds",
    type=int,
    metavar="SECONDS",
    help="How long operators can read the payload of a completed event. With 0, it is deleted on "
    "completion.",
)
@click.option("--max-hops", type=int, metavar="HOPS", help="The loop limit.")
@click.option(
    "--on-quarantine",
    type=click.Choice([policy.value for policy in OnQuarantine]),
    help="Whether an ordering key continues (skip) or waits (hold) after a quarantine.",
)
@json_option
@handle_errors
def update_project(tenant: str, slug: str, *, as_json: bool, **options: Any) -> None:
    """Change a project's settings.

    Settings that you omit stay unchanged.
    """
    changes = {name: value for name, value in options.items() if value is not None}
    if not changes:
        raise click.UsageError("Pass --keep-payload-seconds, --max-hops or --on-quarantine.")

    def work(session: Session) -> ProjectSettings:
        admin = get_administrator(session, tenant)
        try:
            return change_project(session, admin, slug, changes)
        except NotFound:
            raise NotFound(f"No project in this tenant has the slug {slug!r}.") from None

    with open_database() as database:
        updated = database.run(work)
    print_result(_serialize_project(updated), f"Updated project {updated.slug}.", as_json=as_json)


@click.command("list")
@tenant_option
@status_option
@pagination_options
@json_option
@handle_errors
def list_agents(*, as_json: bool, **options: Any) -> None:
    """List a tenant's agents, sorted by name. Secrets are never shown."""
    work = partial(_list_clients, kind=PrincipalKind.AGENT, serialize=_serialize_agent, **options)
    print_page("agents", work, ("agent_id", "name", "status", "last_seen_at"), as_json=as_json)


@click.command("show", epilog=format_examples("restante agent show --tenant acme packer"))
@tenant_option
@click.argument("agent")
@json_option
@handle_errors
def show_agent(tenant: str, agent: str, *, as_json: bool) -> None:
    """Show an agent's status, scopes and limits.

    AGENT is the agent's name or ID. Secrets are never shown.
    """

    def work(session: Session) -> dict[str, Any]:
        found = lookup_client(session, find_tenant(session, tenant).id, PrincipalKind.AGENT, agent)
        if found is None:
            raise NotFound(f"No agent in this tenant has the ID or name {agent!r}.")
        return {
            **_serialize_agent(found),
            "grants": sorted(map(str, get_grants(session, found.id))),
            "answered_by": list_answerers(session, found),
            **{name: getattr(found, name) for name in _UNSET_LIMITS},
        }

    with open_database() as database:
        data = database.run(work)
    shown = data | {name: text for name, text in _UNSET_LIMITS.items() if data[name] is None}
    lines = [f"{name + ':':<21}{_format_cell(value)}" for name, value in shown.items()]
    print_result(data, "\n".join(lines), as_json=as_json)


@click.command("update", epilog=format_examples("restante agent update --tenant acme packer --a2a"))
@tenant_option
@click.argument("agent")
@click.option("--a2a/--no-a2a", default=None, help=A2A_HELP)
@click.option(
    "--capability",
    "capabilities",
    multiple=True,
    metavar="NAME",
    help="Replace the agent's capabilities. Repeat the option for each one.",
)
@click.option("--description", metavar="TEXT", help="Replace the agent's description.")
@click.option(
    "--answered-by",
    multiple=True,
    metavar="EMAIL",
    help="Replace the operators who answer this inbox in the console. Repeat the option for each "
    "one.",
)
@click.option("--no-answered-by", is_flag=True, help="Let the agent claim its own events again.")
@json_option
@handle_errors
def update_agent(tenant: str, agent: str, *, as_json: bool, **options: Any) -> None:
    """Change an agent's settings.

    AGENT is the agent's name or ID. Settings that you omit stay unchanged.
    """
    changes = {name: value for name, value in options.items() if value not in (None, ())}
    if changes.pop("no_answered_by"):
        if "answered_by" in changes:
            raise click.UsageError("Pass either --answered-by or --no-answered-by.")
        changes["answered_by"] = ()
    if not changes:
        raise click.UsageError(
            "Pass --a2a, --no-a2a, --capability, --description, --answered-by or --no-answered-by."
        )

    def work(session: Session) -> tuple[Client, list[str]]:
        admin = get_administrator(session, tenant)
        # An argument that is not valid UTF-8 contains surrogates, which no database accepts.
        address = agent.encode(errors="backslashreplace").decode()
        agent_id = encode_id(Prefix.AGENT, resolve_agent_id(session, admin.tenant_id, address))
        try:
            changed = change_agent_and_answerers(session, admin, agent_id, changes)
        except NotFound:
            raise NotFound(
                f"No agent has the ID or name {agent!r}, or the agent was removed. Run "
                "`restante agent list` to see the tenant's agents."
            ) from None
        return changed, list_answerers(session, changed)

    with open_database() as database:
        updated, answerers = database.run(work)
    data = _serialize_agent(updated) | {"answered_by": answerers}
    text = f"Updated agent {updated.name}. A2A is {'on' if updated.a2a else 'off'}."
    if answerers:
        text += f"\nAnswered by: {escape_unprintable(', '.join(answerers))}"
    if updated.a2a:
        urls = build_a2a_urls(updated.public_id)
        data |= urls
        text += f"\nEndpoint:   {urls['a2a_url']}\nAgent card: {urls['card_url']}"
    print_result(data, text, as_json=as_json)


def build_a2a_urls(agent_id: str) -> dict[str, str]:
    """Return the URLs of an agent's A2A endpoint and agent card."""
    endpoint = f"{load_public_url()}/a2a/{agent_id}"
    return {"a2a_url": endpoint, "card_url": f"{endpoint}/.well-known/agent-card.json"}


@click.command("list")
@tenant_option
@status_option
@pagination_options
@json_option
@handle_errors
def list_services(*, as_json: bool, **options: Any) -> None:
    """List a tenant's services, sorted by name. Secrets are never shown."""
    work = partial(
        _list_clients, kind=PrincipalKind.SERVICE, serialize=_serialize_client, **options
    )
    print_page("services", work, ("service_id", "name", "status"), as_json=as_json)


@click.command("list")
@click.option(
    "--tenant",
    metavar="TENANT",
    help="The tenant's ID or name. Omit it to list the platform administrators.",
)
@pagination_options
@json_option
@handle_errors
def list_operators(tenant: str | None, *, limit: int, token: str | None, as_json: bool) -> None:
    """List a tenant's operators or the platform admins."""

    def work(session: Session) -> Page:
        if tenant is None:
            page = list_platform_admins(session, limit=limit, token=token)
        else:
            page = list_members(
                session, get_administrator(session, tenant), limit=limit, token=token
            )
        return list(map(_serialize_operator, page.items)), page.next_token

    columns = ("operator_id", "email", "role", "status", "signed_in_at")
    print_page("operators", work, columns, as_json=as_json)


def _list_clients(
    session: Session,
    *,
    kind: PrincipalKind,
    serialize: Callable[[Client], dict[str, Any]],
    tenant: str,
    status: str | None,
    limit: int,
    token: str | None,
) -> Page:
    page = list_clients(
        session,
        get_administrator(session, tenant),
        kind,
        limit=limit,
        token=token,
        status=None if status is None else ClientStatus(status),
    )
    return list(map(serialize, page.items)), page.next_token


def get_administrator(session: Session, tenant: str) -> Administrator:
    """Return an administrator of the tenant. Access to the database implies that role."""
    return Administrator(
        find_tenant(session, tenant).id, command_audit_context(), role=Role.TENANT_ADMIN, sudo=True
    )


def print_page(
    name: str, work: Callable[[Session], Page], columns: Sequence[str], *, as_json: bool
) -> None:
    """Print a page as JSON, or as a table with the next page's token on standard error."""
    with open_database() as database:
        rows, next_token = database.run(work)
    cells = [[_format_cell(row[column]) for column in columns] for row in rows]
    if cells:
        cells.insert(0, list(columns))
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    lines = ["  ".join(map(str.ljust, line, widths)).rstrip() for line in cells]
    print_result(
        {name: rows, "next_page_token": next_token},
        "\n".join(lines) or f"No {name}.",
        as_json=as_json,
    )
    if next_token is not None and not as_json:
        click.echo(
            f"For the next page, repeat the command with --page-token {next_token}", err=True
        )


def _format_cell(value: object) -> str:
    text = " ".join(value) if isinstance(value, list) else "" if value is None else str(value)
    return escape_unprintable(text or "-")


def _serialize_tenant(tenant: TenantSummary) -> dict[str, Any]:
    return {
        "tenant_id": tenant.tenant_id,
        "name": tenant.name,
        "status": tenant.status,
        "require_signatures": tenant.require_signatures,
        "created_at": format_timestamp(tenant.created_at),
        "projects": tenant.projects,
        "agents": tenant.agents,
        "services": tenant.services,
    }


def _serialize_project(project: ProjectSettings) -> dict[str, Any]:
    return {
        "project_id": project.public_id,
        "slug": project.slug,
        "on_quarantine": project.on_quarantine,
        "max_hops": project.max_hops,
        "keep_payload_seconds": project.keep_payload_seconds,
        "created_at": format_timestamp(project.created_at),
    }


def _serialize_client(client: Client) -> dict[str, Any]:
    return {
        f"{client.kind}_id": client.public_id,
        "name": client.name,
        "status": client.status,
        "created_at": format_timestamp(client.created_at),
    }


def _serialize_operator(member: Member) -> dict[str, Any]:
    return {
        "operator_id": member.public_id,
        "email": member.operator.email,
        "role": member.operator.role,
        "status": member.operator.status,
        "created_at": format_timestamp(member.created_at),
        "signed_in_at": format_timestamp(member.signed_in_at),
        "sessions": member.sessions,
    }


def _serialize_agent(client: Client) -> dict[str, Any]:
    return {
        **_serialize_client(client),
        "description": client.description,
        "paused": client.paused,
        "capabilities": list(client.capabilities),
        "a2a": client.a2a,
        "last_seen_at": format_timestamp(client.last_seen_at),
    }
