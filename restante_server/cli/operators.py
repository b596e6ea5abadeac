"""`restante operator`: who may sign in to the console, and links to do so."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import click
from sqlalchemy.orm import Session

from restante.accounts.approved_logins import (
    ApprovedLogin,
    list_approved_logins,
    revoke_approved_logins,
)
from restante.accounts.operators import (
    Operator,
    disable_operator,
    enable_operator,
    find_operator,
    invite,
    unbind_operator,
)
from restante.accounts.tenants import find_tenant
from restante.auth.login.links import Purpose, make_link
from restante.inbox.envelope import instant
from restante.permissions.roles import Role
from restante_server.cli.accounts import list_operators
from restante_server.cli.base import as_json, by_command, database, refusing, say
from restante_server.config import load_settings

_TENANT = click.option("--tenant", metavar="T", help="The tenant's id or name.")
_EMAIL = click.option("--email", required=True, metavar="E")


@click.group()
def operator() -> None:
    """Operators: the people who sign in to the console."""


operator.add_command(list_operators)


@operator.command("invite")
@_TENANT
@_EMAIL
@click.option("--role", required=True, type=click.Choice([role.value for role in Role]))
@as_json
@refusing
def operator_invite(tenant: str | None, email: str, role: str, *, as_json: bool) -> None:
    """Add an operator. Prints the link, good once and for three days, that he signs in with.

    A platform_admin belongs to no tenant, whichever is named.
    """

    def work(session: Session) -> tuple[Operator, str]:
        whose = _named(session, tenant)
        whose = None if role == Role.PLATFORM_ADMIN else whose
        made = invite(session, whose, email=email, role=Role(role), by=by_command())
        return made, make_link(session, made, Purpose.INVITE, by=by_command())

    _say_link(work, as_json=as_json)


@operator.command("link")
@_TENANT
@_EMAIL
@as_json
@refusing
def operator_link(tenant: str | None, email: str, *, as_json: bool) -> None:
    """Print a new link, good once and for fifteen minutes."""

    def work(session: Session) -> tuple[Operator, str]:
        found = find_operator(session, email, _named(session, tenant))
        return found, make_link(session, found, Purpose.SIGN_IN, by=by_command())

    _say_link(work, as_json=as_json)


@operator.command("unbind")
@_TENANT
@_EMAIL
@as_json
@refusing
def operator_unbind(tenant: str | None, email: str, *, as_json: bool) -> None:
    """Let the next person with the verified address be the operator.

    That is the next one who comes from the identity provider with it. Sessions of the one before end.
    """

    def work(session: Session, found: Operator) -> None:
        unbind_operator(session, found, by=by_command())

    _change(tenant, email, work, "His sessions have ended.", as_json=as_json)


@operator.command("disable")
@_TENANT
@_EMAIL
@click.option(
    "--revoke-logins",
    is_flag=True,
    help="Also revoke the device logins that the operator approved.",
)
@as_json
@refusing
def operator_disable(tenant: str | None, email: str, *, revoke_logins: bool, as_json: bool) -> None:
    """Block an operator's sign-in and end their sessions and links.

    Lists the device logins that the operator approved. They keep working unless --revoke-logins is
    given. The command can be repeated.
    """

    def work(session: Session) -> tuple[Operator, list[ApprovedLogin]]:
        found = find_operator(session, email, _named(session, tenant))
        disable_operator(session, found.tenant_id, found.id, by=by_command())
        if revoke_logins:
            return found, revoke_approved_logins(session, found.id, by=by_command())
        return found, list_approved_logins(session, found.id)

    with database() as house:
        who, logins = house.run(work)
    lines = [f"operator_id: {who.public_id}", "(The operator is disabled and signed out.)"]
    if logins:
        lines.append(
            "Revoked these device logins, which the operator approved:"
            if revoke_logins
            else "These device logins, which the operator approved, still work. "
            "Repeat the command with --revoke-logins to revoke them:"
        )
    lines += [
        f"  {one.credential_id}  {one.agent_name}  on {one.host or 'an unnamed host'}"
        f"  since {instant(one.created_at)}"
        for one in logins
    ]
    listed = [
        {
            "credential_id": one.credential_id,
            "agent_id": one.agent_id,
            "agent_name": one.agent_name,
            "host": one.host,
            "address": one.address,
            "created_at": instant(one.created_at),
            "expires_at": instant(one.expires_at),
            "revoked": revoke_logins,
        }
        for one in logins
    ]
    say({"operator_id": who.public_id, "logins": listed}, "\n".join(lines), as_json=as_json)


@operator.command("enable")
@_TENANT
@_EMAIL
@as_json
@refusing
def operator_enable(tenant: str | None, email: str, *, as_json: bool) -> None:
    """Let an operator sign in again. `operator link` makes him a link."""

    def work(session: Session, found: Operator) -> None:
        enable_operator(session, found, by=by_command())

    _change(tenant, email, work, "He may sign in again.", as_json=as_json)


def _named(session: Session, tenant: str | None) -> bytes | None:
    return None if tenant is None else find_tenant(session, tenant).id


def _change(
    tenant: str | None,
    email: str,
    work: Callable[[Session, Operator], None],
    said: str,
    *,
    as_json: bool,
) -> None:
    def run(session: Session) -> Operator:
        found = find_operator(session, email, _named(session, tenant))
        work(session, found)
        return found

    with database() as house:
        who = house.run(run)
    say({"operator_id": who.public_id}, f"operator_id: {who.public_id}\n({said})", as_json=as_json)


def _say_link(work: Any, *, as_json: bool) -> None:
    with database() as house:
        who, secret = house.run(work)
    settings = load_settings()
    url = f"{settings.public_url}/sign-in/{secret}"
    if "public_url" not in settings.model_fields_set:
        click.echo(
            f"RESTANTE_PUBLIC_URL is not set, so the link begins with {settings.public_url}:"
            " set it as the server has it, or write the server's address instead.",
            err=True,
        )
    say(
        {"operator_id": who.public_id, "url": url},
        f"operator_id: {who.public_id}\nurl:         {url}\n(The link works once.)",
        as_json=as_json,
    )
