"""The `create` commands for tenants, projects, agents and services."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import click
from sqlalchemy.orm import Session

from restante.accounts.agents import create_agent
from restante.accounts.clients import find_client
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.names import check_name
from restante.accounts.projects import create_project, load_projects
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant, find_tenant, get_tenant
from restante.errors import ValidationFailed
from restante.ids import Prefix, encode_id
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.permissions.scopes import ScopeAction, TenantScope
from restante_server.cli.accounts import A2A_HELP, build_a2a_urls
from restante_server.cli.base import command, tenant_option
from restante_server.cli.if_missing import (
    describe_creation,
    get_or_create,
    if_missing_option,
    print_creation,
)
from restante_server.cli.output import print_notice
from restante_server.cli.transactions import command_audit_context

GRANT_HELP = (
    "A scope that the agent may request, as agent:PROJECT:ACTION. Use * for all projects. The "
    f"actions are {', '.join(ScopeAction)}. Repeat the option for more scopes. You can change the "
    "scopes later with `restante agent grant` and `restante agent revoke`."
)
SCOPE_HELP = (
    "A scope that the service may request. Use agent:PROJECT:publish to publish in one project, or "
    f"any of {', '.join(TenantScope)}. Repeat the option for more scopes. You cannot change the "
    "scopes later."
)


@command("create", examples=["restante tenant create acme"])
@click.argument("name")
@click.option(
    "--unsigned-ok",
    is_flag=True,
    help="Allow this tenant's agents to call the API without HTTP message signatures (RFC 9421).",
)
@if_missing_option
def tenant_create(name: str, *, unsigned_ok: bool, if_missing: bool) -> None:
    """Create a tenant called NAME."""
    found, is_new = get_or_create(
        lambda s: find_tenant(s, check_name(name)),
        lambda s: create_tenant(
            s, name, require_signatures=not unsigned_ok, audit=command_audit_context()
        ),
        if_missing=if_missing,
    )
    tenant_id = encode_id(Prefix.TENANT, found.id)
    text = describe_creation("tenant", name, tenant_id, is_new=is_new)
    print_creation({"tenant_id": tenant_id}, text, is_new=is_new)


@command("create", examples=["restante project create --tenant acme shop"])
@tenant_option
@click.argument("slug")
@if_missing_option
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


@command(
    "create",
    examples=[
        (
            "restante agent create --tenant acme --name packer\n"
            "--grant agent:shop:read --grant agent:shop:claim"
        )
    ],
)
@tenant_option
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
@if_missing_option
def agent_create(tenant: str, name: str, *, if_missing: bool, **options: Any) -> None:
    """Create an agent and print its credentials.

    The client secret is shown only once.
    """

    def create(session: Session) -> EnrolledClient:
        tenant_id = get_tenant(session, tenant).id
        return create_agent(session, tenant_id, name=name, audit=command_audit_context(), **options)

    found, is_new = get_or_create(
        _build_finder(tenant, PrincipalKind.AGENT, name), create, if_missing=if_missing
    )
    a2a = found.a2a if isinstance(found, Client) else options["a2a"]
    _print_client(found, **(build_a2a_urls(found.public_id) if a2a else {}))
    if is_new and not options["grants"]:
        print_notice(
            "Warning: the agent has no scopes, so it cannot read or publish events. Grant scopes "
            "with `restante agent grant`."
        )


@command(
    "create",
    examples=["restante service create --tenant acme --name checkout\n--scope agent:shop:publish"],
)
@tenant_option
@click.option(
    "--name", required=True, metavar="NAME", help="The service's name, unique in the tenant."
)
@click.option("--scope", "scopes", multiple=True, required=True, metavar="SCOPE", help=SCOPE_HELP)
@if_missing_option
def service_create(tenant: str, name: str, *, scopes: tuple[str, ...], if_missing: bool) -> None:
    """Create a service and print its credentials.

    The client secret is shown only once.
    """
    found, _ = get_or_create(
        _build_finder(tenant, PrincipalKind.SERVICE, name),
        lambda s: create_service(
            s, get_tenant(s, tenant).id, name=name, scopes=scopes, audit=command_audit_context()
        ),
        if_missing=if_missing,
    )
    _print_client(found)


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


def _print_client(found: Client | EnrolledClient, **urls: str) -> None:
    data = {f"{found.kind}_id": found.public_id, **urls, "client_id": found.public_id}
    if isinstance(found, Client):
        text = describe_creation(found.kind, found.name, found.public_id, is_new=False)
        print_creation(data, text, is_new=False)
        return
    data["client_secret"] = found.client_secret
    print_creation(data, format_credentials(data), is_new=True)


def format_credentials(fields: dict[str, str]) -> str:
    """Format the fields of a new secret as aligned lines, with a reminder to save it."""
    lines = [f"{name + ':':<15}{value}" for name, value in fields.items()]
    return "\n".join([*lines, "Save the secret now. It will not be shown again."])
