"""The commands that create, list and update tenants, projects, agents and services, and list members."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from typing import Any

import click
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.agents import MAX_WAIT_SECONDS, MIN_WAIT_SECONDS, create_agent
from restante.accounts.clients import find_client, list_clients
from restante.accounts.default_project import find_only_project
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.grants import get_grants, set_default_project
from restante.accounts.names import check_name, resolve_agent_id
from restante.accounts.projects import change_project, create_project, list_projects, load_projects
from restante.accounts.services import create_service
from restante.accounts.tenants import (
    TenantSummary,
    create_tenant,
    find_tenant,
    get_tenant,
    load_tenant_page,
)
from restante.errors import NotFound, ValidationFailed
from restante.ids import Prefix, encode_id
from restante.members.manage import list_members, list_platform_admins
from restante.models.accounts import (
    DEFAULT_KEEP_PAYLOAD_DAYS,
    Client,
    ClientStatus,
    OnQuarantine,
    PrincipalKind,
    Project,
)
from restante.models.members import Member
from restante.permissions.scopes import DEFAULT_AGENT_ACTIONS, ScopeAction, TenantScope, parse_scope
from restante.questions.answerers import change_agent_and_answerers, list_answerers
from restante_server.cli import base
from restante_server.cli.if_missing import describe_creation, get_or_create, print_creation
from restante_server.cli.output import (
    build_client_variables,
    format_cell,
    format_exports,
    print_notice,
    print_page,
    print_result,
    serialize_fields,
    wants_json,
)
from restante_server.cli.public_url import load_public_url
from restante_server.cli.transactions import command_audit_context, run, run_as_admin, select_tenant
from restante_server.escaping import escape_unprintable

A2A_HELP = (
    "Let A2A clients call the agent at /a2a/AGENT_ID. Its agent card makes its name, description "
    "and capabilities public."
)
_UNSET_LIMITS = {
    "max_in_flight": "server default",
    "max_pending": "server default",
    "max_claims_per_hour": "unlimited",
    "max_wait_seconds": "not set",
}

status_option = click.option(
    "--status",
    type=click.Choice([status.value for status in ClientStatus]),
    callback=lambda _context, _option, text: text and ClientStatus(text),
    help="List only clients with this status. By default, removed clients are omitted.",
)
GRANT_HELP = (
    "A scope that the agent may request, as agent:PROJECT:ACTION. Use * for all projects. The "
    f"actions are {', '.join(ScopeAction)}. Repeat the option for more scopes. You can change the "
    "scopes later with `restante agent grant` and `restante agent revoke`. Default: "
    f"{', '.join(DEFAULT_AGENT_ACTIONS)} in the tenant's project, if it has only one."
)
SCOPE_HELP = (
    "A scope that the service may request. Use agent:PROJECT:publish to publish in one project, or "
    f"any of {', '.join(TenantScope)}. Repeat the option for more scopes. You can change the "
    "scopes later with `restante service grant` and `restante service revoke`. Default: "
    "publish in the tenant's project, if it has only one."
)


@base.command("list")
@base.pagination_options
def list_all_tenants(**paging: Any) -> None:
    """List tenants, sorted by name.

    With --json, the result also counts each tenant's projects and services.
    """
    page = run(load_tenant_page, **paging)
    print_page("tenants", page.map(_serialize_tenant), ("tenant_id", "name", "status", "agents"))


@base.command("list")
@base.tenant_option
@base.pagination_options
def list_tenant_projects(tenant: str, **paging: Any) -> None:
    """List a tenant's projects, sorted by slug."""
    page = run_as_admin(tenant, list_projects, **paging).map(_serialize_project)
    print_page("projects", page, ("project_id", "slug", "keep_payload_seconds"))


@base.command(
    "update", examples=["restante project update --tenant acme shop\n--keep-payload-seconds 86400"]
)
@base.tenant_option
@click.argument("slug")
@click.option(
    "--keep-payload-seconds",
    type=int,
    metavar="SECONDS",
    help="How long members can read the payload of a completed event. With 0, it is deleted on "
    "completion.",
)
@click.option("--max-hops", type=int, metavar="HOPS", help="The loop limit.")
@click.option(
    "--on-quarantine",
    type=click.Choice([policy.value for policy in OnQuarantine]),
    help="Whether an ordering key continues (skip) or waits (hold) after a quarantine.",
)
@click.option(
    "--max-attempts", type=int, metavar="COUNT", help="The default attempts of new events."
)
@click.option(
    "--backoff",
    type=(float, float),
    metavar="BASE MAX",
    help="The default retry delay of new events, which doubles from BASE up to MAX seconds.",
)
@click.option("--reset-retries", is_flag=True, help="Use the server's attempts and delays again.")
def update_project(
    tenant: str,
    slug: str,
    *,
    backoff: tuple[float, float] | None,
    reset_retries: bool,
    **options: Any,
) -> None:
    """Change a project's settings.

    Settings that you omit stay unchanged.
    """
    changes = base.select_given(options)
    if backoff:
        changes["backoff"] = {"base_seconds": backoff[0], "max_seconds": backoff[1]}
    if reset_retries:
        changes = {"max_attempts": None, "backoff": None} | changes
    if not changes:
        raise click.UsageError(
            "Pass a setting to change, such as --keep-payload-seconds or --max-attempts."
        )

    def work(session: Session, admin: AdminCaller) -> Project:
        try:
            return change_project(session, admin, slug, changes)
        except NotFound:
            raise NotFound(f"No project in this tenant has the slug {slug!r}.") from None

    updated = run_as_admin(tenant, work)
    print_result(_serialize_project(updated), f"Updated project {updated.slug}.")


@base.command("list")
@base.tenant_option
@status_option
@base.pagination_options
def list_agents(tenant: str, **options: Any) -> None:
    """List a tenant's agents, sorted by name. Secrets are never shown."""
    page = run_as_admin(tenant, list_clients, PrincipalKind.AGENT, **options)
    print_page("agents", page.map(_serialize_agent), ("agent_id", "name", "status", "last_seen_at"))


@base.command("show", examples=["restante agent show --tenant acme packer"])
@base.tenant_option
@click.argument("agent")
def show_agent(tenant: str, agent: str) -> None:
    """Show an agent's status, scopes and limits.

    AGENT is the agent's name or ID. Secrets are never shown.
    """

    def work(session: Session, admin: AdminCaller) -> dict[str, Any]:
        found = get_agent(session, admin, agent)
        return {
            **_serialize_agent(found),
            "grants": sorted(map(str, get_grants(session, found.id))),
            "default_project": found.default_project,
            "answered_by": list_answerers(session, found),
            **serialize_fields(found, *_UNSET_LIMITS),
        }

    data = run_as_admin(tenant, work)
    shown = data | {name: text for name, text in _UNSET_LIMITS.items() if data[name] is None}
    lines = [f"{name + ':':<21}{format_cell(value)}" for name, value in shown.items()]
    print_result(data, *lines)


@base.command("update", examples=["restante agent update --tenant acme packer --a2a"])
@base.tenant_option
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
    help="Replace the members who answer this inbox in the console. Repeat the option for each "
    "one.",
)
@click.option("--no-answered-by", is_flag=True, help="Let the agent claim its own events again.")
@click.option(
    "--max-wait-seconds",
    type=click.IntRange(MIN_WAIT_SECONDS, MAX_WAIT_SECONDS),
    metavar="SECONDS",
    help="Notify members when the agent's work has waited this long, even if the agent is asleep.",
)
@click.option(
    "--no-max-wait-seconds", is_flag=True, help="Let the agent sleep for three days again."
)
@click.option(
    "--default-project",
    metavar="SLUG",
    help="The project for requests that name none. Existing memory and events do not move. Restart "
    "the agent afterwards.",
)
def update_agent(tenant: str, agent: str, default_project: str | None, **options: Any) -> None:
    """Change an agent's settings.

    AGENT is the agent's name or ID. Settings that you omit stay unchanged.
    """
    changes = base.select_given(options)
    for name, unset in (("answered_by", ()), ("max_wait_seconds", None)):
        if changes.pop(f"no_{name}"):
            if name in changes:
                option = name.replace("_", "-")
                raise click.UsageError(f"Pass either --{option} or --no-{option}.")
            changes[name] = unset
    if not changes and default_project is None:
        raise click.UsageError(
            "Pass --a2a, --no-a2a, --capability, --description, --default-project, --answered-by, "
            "--no-answered-by, --max-wait-seconds or --no-max-wait-seconds."
        )

    def work(session: Session, admin: AdminCaller) -> tuple[Client, list[str]]:
        # An argument that is not valid UTF-8 contains surrogates, which no database accepts.
        address = agent.encode(errors="backslashreplace").decode()
        agent_id = encode_id(Prefix.AGENT, resolve_agent_id(session, admin.tenant_id, address))
        try:
            if default_project is not None:
                changed = set_default_project(session, admin, agent_id, default_project)
            if changes:
                changed = change_agent_and_answerers(session, admin, agent_id, changes)
        except NotFound:
            raise NotFound(
                f"No agent has the ID or name {agent!r}, or the agent was removed. Run "
                "`restante agent list` to see the tenant's agents."
            ) from None
        return changed, list_answerers(session, changed)

    _print_updated_agent(*run_as_admin(tenant, work), default_project)


def _print_updated_agent(
    updated: Client, answerers: list[str], default_project: str | None
) -> None:
    data = _serialize_agent(updated) | {"answered_by": answerers}
    data["max_wait_seconds"] = updated.max_wait_seconds
    text = f"Updated agent {updated.name}. A2A is {'on' if updated.a2a else 'off'}."
    seconds = updated.max_wait_seconds
    text += f" The maximum wait is {f'{seconds} seconds' if seconds else 'not set'}."
    if default_project is not None:
        text += f"\nDefault project: {default_project}"
    if answerers:
        text += f"\nAnswered by: {escape_unprintable(', '.join(answerers))}"
    if updated.a2a:
        urls = build_a2a_urls(updated.public_id)
        data |= urls
        text += f"\nEndpoint:   {urls['a2a_url']}\nAgent card: {urls['card_url']}"
    print_result(data, text)


def build_a2a_urls(agent_id: str) -> dict[str, str]:
    """Return the URLs of an agent's A2A endpoint and agent card."""
    endpoint = f"{load_public_url()}/a2a/{agent_id}"
    return {"a2a_url": endpoint, "card_url": f"{endpoint}/.well-known/agent-card.json"}


@base.command("list")
@base.tenant_option
@status_option
@base.pagination_options
def list_services(tenant: str, **options: Any) -> None:
    """List a tenant's services, sorted by name. Secrets are never shown."""
    page = run_as_admin(tenant, list_clients, PrincipalKind.SERVICE, **options)
    print_page("services", page.map(_serialize_client), ("service_id", "name", "status"))


@base.command("list")
@click.option("--tenant", metavar="TENANT", help=base.TENANT_HELP)
@click.option("--platform", is_flag=True, help="List the platform admins, who have no tenant.")
@base.pagination_options
def print_members(tenant: str | None, *, platform: bool, **paging: Any) -> None:
    """List a tenant's members or the platform admins."""
    if platform:
        page = run(list_platform_admins, **paging)
    else:
        page = run_as_admin(select_tenant(tenant), list_members, **paging)
    columns = ("member_id", "email", "role", "status", "signed_in_at")
    print_page("members", page.map(_serialize_member), columns)


def get_agent(session: Session, admin: AdminCaller, reference: str) -> Client:
    """Return the tenant's agent with this name or ID, or raise NotFound."""
    found = find_client(session, admin.tenant_id, PrincipalKind.AGENT, reference)
    if found is None:
        raise NotFound(
            f"No agent in this tenant has the ID or name {reference!r}. Run `restante agent list`."
        )
    return found


def _serialize_tenant(summary: TenantSummary) -> dict[str, Any]:
    return {
        "tenant_id": summary.tenant.public_id,
        **serialize_fields(summary.tenant, "name", "status", "require_signatures", "created_at"),
        **serialize_fields(summary, "projects", "agents", "services"),
    }


def _serialize_project(project: Project) -> dict[str, Any]:
    names = ("slug", "on_quarantine", "max_hops", "keep_payload_seconds", "max_attempts", "backoff")
    return {"project_id": project.public_id, **serialize_fields(project, *names, "created_at")}


def _serialize_client(client: Client) -> dict[str, Any]:
    names = ("name", "status", "created_at")
    return {f"{client.kind}_id": client.public_id, **serialize_fields(client, *names)}


def _serialize_member(item: tuple[Member, int]) -> dict[str, Any]:
    member, sessions = item
    fields = serialize_fields(member, "email", "role", "status", "created_at", "signed_in_at")
    return {"member_id": member.public_id, **fields, "sessions": sessions}


def _serialize_agent(client: Client) -> dict[str, Any]:
    names = ("description", "paused", "capabilities", "a2a", "last_seen_at")
    return _serialize_client(client) | serialize_fields(client, *names)


@base.command("create", examples=["restante tenant create acme"])
@click.argument("name")
@click.option(
    "--unsigned-ok",
    is_flag=True,
    help="Allow this tenant's agents to call the API without HTTP message signatures (RFC 9421).",
)
@base.if_missing_option
def tenant_create(name: str, *, unsigned_ok: bool, if_missing: bool) -> None:
    """Create a tenant called NAME."""
    found, is_new = get_or_create(
        lambda s: find_tenant(s, check_name(name)),
        lambda s: create_tenant(
            s, name, require_signatures=not unsigned_ok, audit=command_audit_context()
        ),
        if_missing=if_missing,
        compare=lambda _, existing: {"unsigned_ok": unsigned_ok != existing.require_signatures},
    )
    tenant_id = encode_id(Prefix.TENANT, found.id)
    text = describe_creation("tenant", name, tenant_id, is_new=is_new)
    print_creation({"tenant_id": tenant_id}, text, is_new=is_new)


@base.command("create", examples=["restante project create --tenant acme shop"])
@base.tenant_option
@click.argument("slug")
@base.if_missing_option
def project_create(tenant: str, slug: str, *, if_missing: bool) -> None:
    """Create a project in a tenant.

    SLUG is the project's name in scopes and events. It can have up to 64 letters, digits, hyphens
    and underscores.
    """
    found, is_new = get_or_create(
        lambda s: load_projects(s, get_tenant(s, tenant).id).get(slug),
        lambda s: create_project(s, get_tenant(s, tenant).id, slug, audit=command_audit_context()),
        if_missing=if_missing,
    )
    project_id = encode_id(Prefix.PROJECT, found.id)
    text = describe_creation("project", slug, project_id, is_new=is_new)
    print_creation({"project_id": project_id}, text, is_new=is_new)
    if is_new and not wants_json():
        print_notice(
            f"It keeps the payloads of completed events for {DEFAULT_KEEP_PAYLOAD_DAYS} days. To "
            f"change that, run `restante project update --tenant {shlex.quote(tenant)} {slug} "
            "--keep-payload-seconds SECONDS`."
        )


@base.command(
    "create",
    examples=[
        "restante agent create --name packer > packer.env",
        (
            "restante agent create --tenant acme --name packer\n"
            "--grant agent:shop:read --grant agent:shop:claim"
        ),
    ],
)
@base.tenant_option
@click.option(
    "--name", required=True, metavar="NAME", help="The agent's name, unique in the tenant."
)
@click.option("--grant", "grants", multiple=True, metavar="SCOPE", help=GRANT_HELP)
@click.option(
    "--capability",
    "capabilities",
    multiple=True,
    metavar="NAME",
    help="A capability of the agent, such as translate. Assignments can require a capability. "
    "Repeat the option to add more.",
)
@click.option(
    "--description",
    metavar="TEXT",
    help="What the agent does, in at most 1,000 characters. Other agents see it in the directory.",
)
@click.option("--a2a", is_flag=True, help=A2A_HELP)
@base.if_missing_option
def agent_create(
    tenant: str, name: str, *, grants: Sequence[str], if_missing: bool, **options: Any
) -> None:
    """Create an agent and print its credentials.

    The output has the environment variables that the SDKs read. The secret is shown only once.
    """
    scopes = grants or _list_default_scopes(tenant, DEFAULT_AGENT_ACTIONS)

    def create(session: Session) -> EnrolledClient:
        tenant_id = get_tenant(session, tenant).id
        return create_agent(
            session, tenant_id, name=name, grants=scopes, audit=command_audit_context(), **options
        )

    def compare(session: Session, existing: Client) -> dict[str, bool]:
        return {
            "grants": _has_exactly(session, existing, grants),
            "capabilities": set(options["capabilities"]) == set(existing.capabilities),
            "description": (options["description"] or "") == (existing.description or ""),
            "a2a": options["a2a"] == existing.a2a,
        }

    found, is_new = get_or_create(
        _build_finder(tenant, PrincipalKind.AGENT, name),
        create,
        if_missing=if_missing,
        compare=compare,
    )
    a2a = found.a2a if isinstance(found, Client) else options["a2a"]
    _print_client(found, name, scopes, **(build_a2a_urls(found.public_id) if a2a else {}))
    if is_new and not scopes:
        print_notice(
            "Warning: the agent has no scopes, so it cannot read or publish events. Default scopes "
            "apply only if the tenant has exactly one project. Grant scopes with "
            "`restante agent grant`."
        )


@base.command(
    "create",
    examples=[
        "restante service create --name checkout > checkout.env",
        "restante service create --tenant acme --name checkout\n--scope agent:shop:publish",
    ],
)
@base.tenant_option
@click.option(
    "--name", required=True, metavar="NAME", help="The service's name, unique in the tenant."
)
@click.option("--scope", "scopes", multiple=True, metavar="SCOPE", help=SCOPE_HELP)
@base.if_missing_option
def service_create(tenant: str, name: str, *, scopes: Sequence[str], if_missing: bool) -> None:
    """Create a service and print its credentials.

    The output has the environment variables that the SDKs and the outbox relay read. The secret is
    shown only once.
    """
    scopes = scopes or _list_default_scopes(tenant, [ScopeAction.PUBLISH])

    def create(session: Session) -> EnrolledClient:
        if not scopes:
            raise click.UsageError(
                "Pass --scope, such as agent:PROJECT:publish. A default scope applies only if the "
                "tenant has exactly one project."
            )
        tenant_id = get_tenant(session, tenant).id
        return create_service(
            session, tenant_id, name=name, scopes=scopes, audit=command_audit_context()
        )

    found, _ = get_or_create(
        _build_finder(tenant, PrincipalKind.SERVICE, name),
        create,
        if_missing=if_missing,
        compare=lambda session, existing: {"scopes": _has_exactly(session, existing, scopes)},
    )
    _print_client(found, name, scopes)


def _has_exactly(session: Session, client: Client, scopes: Sequence[str]) -> bool:
    return set(map(parse_scope, scopes)) == get_grants(session, client.id)


def _list_default_scopes(tenant: str, actions: Sequence[ScopeAction]) -> list[str]:
    """Return the scopes for these actions in the tenant's project, if it has only one."""
    slug = run(lambda session: find_only_project(session, get_tenant(session, tenant).id))
    return [f"agent:{slug}:{action}" for action in actions] if slug else []


def _build_finder(
    tenant: str, kind: PrincipalKind, name: str
) -> Callable[[Session], Client | None]:
    def find(session: Session) -> Client | None:
        found = find_client(session, get_tenant(session, tenant).id, kind, check_name(name))
        if found is not None and found.status is ClientStatus.REMOVED:
            raise ValidationFailed(
                f"The name {name!r} belongs to a removed {kind} and cannot be reused. Choose another "
                "name."
            )
        return found

    return find


def _print_client(
    found: Client | EnrolledClient, name: str, scopes: Sequence[str], **urls: str
) -> None:
    data = {f"{found.kind}_id": found.public_id, **urls, "client_id": found.public_id}
    if isinstance(found, Client):
        text = describe_creation(found.kind, found.name, found.public_id, is_new=False)
        print_creation(data, text, is_new=False)
        return
    data["client_secret"] = found.client_secret
    if not wants_json():
        granted = " ".join(scopes) or "none"
        print_notice(escape_unprintable(f"Created {found.kind} {name}. Scopes: {granted}"))
        for label, url in urls.items():
            print_notice(f"{label}: {url}")
    print_creation(data, format_credentials(found.public_id, found.client_secret), is_new=True)


def format_credentials(client_id: str, secret: str) -> str:
    """Format a new secret as lines that a shell can source, with a reminder to save it."""
    exports = format_exports(build_client_variables(load_public_url(), client_id, secret))
    return f"{exports}\n# Save the secret now. It will not be shown again."
