"""Implement `restante init`, which takes an empty folder to its first admin's sign-in link."""

from __future__ import annotations

import os
from pathlib import Path

import click
from sqlalchemy.orm import Session

from restante.accounts import projects, tenants
from restante.accounts.names import check_name
from restante.audit.chain import lock_platform_chain
from restante.errors import NotFound
from restante.members import accounts
from restante.members.links import create_link
from restante.models.members import LinkPurpose, Member, Role
from restante.operations.instance_dir import require_writable, write_private
from restante.questions.inboxes import create_approvals_inbox
from restante_server import config
from restante_server.cli.base import command
from restante_server.cli.db import upgrade_schema
from restante_server.cli.output import print_notice, print_result
from restante_server.cli.public_url import load_public_url
from restante_server.cli.transactions import (
    check_installed_key,
    command_audit_context,
    open_without_key,
    run,
)
from restante_server.environment import read_settings
from restante_server.secret_key import unlock

DEFAULT_TENANT = "default"
PROJECT = "main"


@command(examples=["restante init --email you@example.com --url https://inbox.example.com"])
@click.option("--email", required=True, metavar="EMAIL", help="The first admin's email address.")
@click.option(
    "--url",
    metavar="PUBLIC_URL",
    help="The URL that clients use. It is saved as the default for RESTANTE_PUBLIC_URL.",
)
@click.option(
    "--tenant", "name", metavar="NAME", help=f"The tenant's name.  [default: {DEFAULT_TENANT}]"
)
def init(email: str, url: str | None, name: str | None) -> None:
    """Set up a new server and print a sign-in link.

    This creates the tables, the secret key, a tenant, the project main, a tenant admin and the
    question inbox approvals. The files go in instance/ under the current folder. Run the command
    again to finish an interrupted setup, or to get a new link.
    """
    email = accounts.check_email(email)
    if name is not None:
        check_name(name)
    try:
        url = None if url is None else config.check_origin(url.removesuffix("/"))
    except ValueError as error:
        raise click.ClickException(f"--url {error}.") from None
    settings = _load_settings(url)
    require_writable(settings.instance)
    check_installed_key(settings)
    upgrade_schema(settings)
    with open_without_key(settings) as opened:
        unlock(settings, opened, creates_token_key=True)
    admin, secret, is_new = run(_set_up, email, name)
    if url is not None:
        write_private(settings.instance / config.PUBLIC_URL_FILE, url + "\n")
    link, database = f"{load_public_url()}/sign-in/{secret}", settings.redacted_database_url
    if link.startswith("https:") and not settings.trusted_proxies:
        print_notice(
            "HTTPS needs a reverse proxy. Start the server with RESTANTE_TRUSTED_PROXIES=1, so "
            "that rate limits and the audit log see each client's address."
        )
    summary = f"Created the tenant {admin.tenant_name}, the project {PROJECT} and an admin."
    lines = [summary if is_new else "Restante is already set up.", f"Database: {database}"]
    # The systemd unit and the container image set the folder, and start the server themselves.
    if not read_settings(os.environ, ["instance"]):
        lines.append("If the server is not running yet, run `restante serve` in this folder.")
    lines.append(f"Sign in as {email} with this link, which works once:\n\n  {link}")
    print_result(
        {"url": link, "tenant": admin.tenant_name, "database": database, "created": is_new},
        "\n".join(lines),
    )


def _load_settings(url: str | None) -> config.Settings:
    """Load the settings, and reject a `--url` that contradicts them."""
    # In a checkout, the default folder would be the demo's.
    is_located = read_settings(os.environ, ["instance", "database_url"])
    settings = config.load_settings(**({} if is_located else {"instance": Path("instance")}))
    if settings.has_public_url and url not in (None, settings.public_url):
        raise click.ClickException(
            f"--url is {url}, but the public URL is already {settings.public_url}. To change it, "
            "change RESTANTE_PUBLIC_URL or, if that is not set, edit "
            f"{settings.instance / config.PUBLIC_URL_FILE}."
        )
    return settings


def _set_up(session: Session, email: str, name: str | None) -> tuple[Member, str, bool]:
    """Return the admin, the secret of a sign-in link, and whether the tenant is new."""
    audit = command_audit_context()
    lock_platform_chain(session)  # Concurrent commands must not create a tenant each.
    if existing := tenants.load_tenant_page(session, limit=1).items:
        try:
            tenant_id = tenants.get_tenant(session, name).id if name else None
            admin = accounts.get_member_by_email(session, email, tenant_id)
        except NotFound as error:
            raise click.ClickException(
                f"This database is already set up, with the tenant {existing[0].tenant.name!r}. "
                f"{error.detail} Add to it with `restante member invite` or `restante tenant "
                "create`. For a separate server, run `restante init` in an empty folder."
            ) from None
        return admin, create_link(session, admin, LinkPurpose.SIGN_IN, audit=audit), False
    name = name or DEFAULT_TENANT
    tenant = tenants.create_tenant(session, name, require_signatures=True, audit=audit)
    projects.create_project(session, tenant.id, PROJECT, audit=audit)
    accounts.create_member(session, tenant.id, email=email, role=Role.TENANT_ADMIN, audit=audit)
    create_approvals_inbox(session, tenant.id, audit)
    admin = accounts.get_member_by_email(session, email, tenant.id)
    return admin, create_link(session, admin, LinkPurpose.INVITE, audit=audit), True
