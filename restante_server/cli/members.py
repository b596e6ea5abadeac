"""The `restante member` commands, which manage console users and their sign-in links."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeVar

import click
from sqlalchemy.orm import Session

from restante.accounts.tenants import get_tenant
from restante.audit.chain import lock_platform_chain
from restante.audit.entries import AuditContext
from restante.auth import approved_logins
from restante.members import accounts
from restante.members.links import create_link
from restante.models.auth import Login
from restante.models.members import LinkPurpose, Member, Role
from restante.storage.clock import format_timestamp
from restante_server.cli.accounts import print_members
from restante_server.cli.base import TENANT_HELP, Group, combine_options, if_missing_option
from restante_server.cli.if_missing import describe_creation, get_or_create, print_creation
from restante_server.cli.output import print_notice, print_result, serialize_fields
from restante_server.cli.public_url import find_public_url
from restante_server.cli.transactions import command_audit_context, run, select_tenant
from restante_server.config import DEFAULT_PUBLIC_URL

T = TypeVar("T")

_tenant_option = click.option(
    "--tenant",
    metavar="TENANT",
    help="The tenant's ID or name. Required only if the email address belongs to members in "
    "several tenants.",
)
_email_option = click.option(
    "--email", required=True, metavar="EMAIL", help="The member's email address."
)


_member_options = combine_options(_tenant_option, _email_option)


@click.group(cls=Group)
def member() -> None:
    """Manage members: the people who sign in to the console."""


member.add_command(print_members)


@member.command(
    "invite",
    examples=["restante member invite --tenant acme --email ada@example.com\n--role tenant_admin"],
)
@click.option("--tenant", metavar="TENANT", help=TENANT_HELP)
@_email_option
@click.option(
    "--role",
    required=True,
    type=click.Choice([role.value for role in Role]),
    help="The member's role. A reviewer only answers questions, an operator also monitors and "
    "triages events, a tenant_admin also manages access, and a platform_admin "
    "creates and manages tenants.",
)
@if_missing_option
def member_invite(tenant: str | None, email: str, role: str, *, if_missing: bool) -> None:
    """Add a member and print a sign-in link.

    The link works once and is valid for three days. A platform_admin belongs to no tenant, even if
    --tenant is given.
    """
    if role != Role.PLATFORM_ADMIN:
        tenant = select_tenant(tenant)

    def find_owner(session: Session) -> bytes | None:
        tenant_id = _find_tenant_id(session, tenant)
        return None if role == Role.PLATFORM_ADMIN else tenant_id

    def find(session: Session) -> Member | None:
        tenant_id = find_owner(session)
        if role == Role.PLATFORM_ADMIN:
            lock_platform_chain(session)  # The unique index ignores rows without a tenant.
        return accounts.find_member_by_email(session, email, tenant_id)

    def invite(session: Session) -> tuple[Member, str]:
        audit = command_audit_context()
        account = accounts.create_member(
            session, find_owner(session), email=email, role=Role(role), audit=audit
        )
        return account, create_link(session, account, LinkPurpose.INVITE, audit=audit)

    found, _ = get_or_create(
        find,
        invite,
        if_missing=if_missing,
        compare=lambda _, existing: {"role": role == existing.role},
    )
    if isinstance(found, Member):
        text = describe_creation("member", found.email, found.public_id, is_new=False)
        print_creation({"member_id": found.public_id, "role": found.role}, text, is_new=False)
    else:
        _print_link(*found)


@member.command("link", examples=["restante member link --email ada@example.com"])
@_member_options
def member_link(tenant: str | None, email: str) -> None:
    """Print a sign-in link for a member.

    The link works once and is valid for 15 minutes.
    """
    account, secret = _run_on_member(
        tenant, email, partial(create_link, purpose=LinkPurpose.SIGN_IN)
    )
    _print_link(account, secret)


@member.command("unbind")
@_member_options
def member_unbind(tenant: str | None, email: str) -> None:
    """Unlink a member from the identity provider.

    The member is signed out. The next person who signs in through the provider with this verified
    email address gets the member's account.
    """
    account, _ = _run_on_member(tenant, email, accounts.unbind_member)
    _print_member(account, "The member is signed out and unlinked from the identity provider.")


@member.command("disable")
@_member_options
@click.option(
    "--revoke-logins",
    is_flag=True,
    help="Also revoke the device logins that the member approved.",
)
def member_disable(tenant: str | None, email: str, *, revoke_logins: bool) -> None:
    """Disable a member and sign them out.

    Their unused sign-in links stop working. The command lists the device logins that the member
    approved. Those logins keep working unless you also revoke them. It is safe to run the command
    again.
    """

    def disable(session: Session, account: Member, audit: AuditContext) -> list[Login]:
        accounts.deactivate_member(session, account.tenant_id, account.id, audit=audit)
        if revoke_logins:
            return approved_logins.revoke_approved_logins(session, account.id, audit=audit)
        return approved_logins.list_approved_logins(session, account.id)

    account, logins = _run_on_member(tenant, email, disable)
    lines = ["The member is disabled and signed out."]
    if logins:
        lines.append(
            "Revoked these device logins, which the member approved:"
            if revoke_logins
            else "These device logins, which the member approved, still work. "
            "Repeat the command with --revoke-logins to revoke them:"
        )
    lines += [
        f"  {login.public_id}  {login.agent_name}  on {login.host or 'an unnamed host'}"
        f"  since {format_timestamp(login.created_at)}"
        for login in logins
    ]
    serialized = [
        {"credential_id": login.public_id}
        | serialize_fields(login, "agent_id", "agent_name", "host", "address")
        | serialize_fields(login, "created_at", "expires_at")
        | {"revoked": revoke_logins}
        for login in logins
    ]
    _print_member(account, *lines, logins=serialized)


@member.command("enable")
@_member_options
def member_enable(tenant: str | None, email: str) -> None:
    """Allow a disabled member to sign in again.

    Run `restante member link` afterwards if they need a sign-in link.
    """
    account, _ = _run_on_member(tenant, email, accounts.reactivate_member)
    _print_member(account, "The member can sign in again.")


def _find_tenant_id(session: Session, tenant: str | None) -> bytes | None:
    return None if tenant is None else get_tenant(session, tenant).id


def _run_on_member(tenant: str | None, email: str, act: Callable[..., T]) -> tuple[Member, T]:
    """Find a member and call `act(session, member, audit=...)`. Return both results."""

    def work(session: Session) -> tuple[Member, T]:
        account = accounts.get_member_by_email(session, email, _find_tenant_id(session, tenant))
        return account, act(session, account, audit=command_audit_context())

    return run(work)


def _print_member(account: Member, *lines: str, **fields: object) -> None:
    data = {"member_id": account.public_id, **fields}
    print_result(data, f"member_id: {account.public_id}", *lines)


def _print_link(account: Member, secret: str) -> None:
    public_url = find_public_url()
    url = f"{public_url or DEFAULT_PUBLIC_URL}/sign-in/{secret}"
    if public_url is None:
        print_notice(
            f"RESTANTE_PUBLIC_URL is not set, so the link starts with {DEFAULT_PUBLIC_URL}. If "
            "your server has a different URL, set the variable or edit the link."
        )
    print_creation(
        {"member_id": account.public_id, "url": url},
        f"member_id: {account.public_id}\nurl:         {url}\nThe link can be used only once.",
        is_new=True,
    )
