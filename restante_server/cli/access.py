"""The commands that control the access of agents and services: scopes, status and secrets."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import TypeVar

import click
from sqlalchemy.orm import Session

from restante.accounts.clients import Client, ClientStatus, lookup_client, set_status
from restante.accounts.grants import check_grants, get_grants, replace_grants
from restante.accounts.operators import Administrator
from restante.accounts.projects import load_projects
from restante.auth.credentials import revoke_old_secrets, rotate_secret
from restante.errors import NotFound, TooManyKeys, ValidationFailed
from restante.permissions.principal import PrincipalKind
from restante.permissions.scopes import Scope, covers
from restante_server.cli.accounts import get_administrator
from restante_server.cli.base import (
    check_reason,
    format_examples,
    handle_errors,
    json_option,
    open_database,
    print_result,
    tenant_option,
)
from restante_server.cli.create import format_credentials

T = TypeVar("T")

reason_option = click.option(
    "--reason", metavar="TEXT", callback=check_reason, help="An explanation for the audit log."
)
scopes_argument = click.argument("scopes", metavar="SCOPE...", nargs=-1, required=True)


@click.command(
    epilog=format_examples(
        "restante agent grant --tenant acme packer\nagent:shop:read agent:shop:claim"
    )
)
@tenant_option
@click.argument("agent")
@scopes_argument
@reason_option
@json_option
@handle_errors
def grant(
    tenant: str, agent: str, scopes: tuple[str, ...], *, reason: str | None, as_json: bool
) -> None:
    """Add scopes to an agent.

    AGENT is a name or an ID. A SCOPE is agent:PROJECT:ACTION, with * for all projects. The agent
    keeps its other scopes, and gets the new ones with its next access token.
    """
    _change_grants(tenant, agent, scopes, set.union, reason=reason, as_json=as_json)


@click.command(
    epilog=format_examples("restante agent revoke --tenant acme packer agent:shop:claim")
)
@tenant_option
@click.argument("agent")
@scopes_argument
@reason_option
@json_option
@handle_errors
def revoke(
    tenant: str, agent: str, scopes: tuple[str, ...], *, reason: str | None, as_json: bool
) -> None:
    """Take scopes away from an agent.

    AGENT is a name or an ID. The scopes stop working at once, even in tokens that were already
    issued. A scope that the agent does not have is skipped.
    """
    _change_grants(tenant, agent, scopes, _withdraw, reason=reason, as_json=as_json)


def _withdraw(current: set[Scope], named: Sequence[Scope]) -> set[Scope]:
    """Return the remaining grants. Raise ValidationFailed if one of them covers a named scope."""
    remaining = current.difference(named)
    for scope in named:
        if wider := next((kept for kept in remaining if covers(kept, scope)), None):
            raise ValidationFailed(
                f"Nothing was revoked, because {wider} would still allow {scope}. Revoke {wider} "
                "too, and grant the projects that the agent keeps."
            )
    return remaining


def _check_scopes(session: Session, admin: Administrator, scopes: Sequence[str]) -> list[Scope]:
    """Parse the scopes that the user typed. Raise ValidationFailed with a complete sentence."""
    slugs = load_projects(session, admin.tenant_id)
    try:
        return check_grants(scopes, PrincipalKind.AGENT, slugs=slugs, pointer="/scopes")
    except ValidationFailed as error:
        problem = error.members["errors"][0]
        subject = "the list " if problem["pointer"] == "/scopes" else ""
        raise ValidationFailed(
            f"Nothing was changed, because {subject}{problem['detail']}."
        ) from None


def _change_grants(
    tenant: str,
    agent: str,
    scopes: Sequence[str],
    combine: Callable[[set[Scope], Sequence[Scope]], set[Scope]],
    *,
    reason: str | None,
    as_json: bool,
) -> None:
    def work(
        session: Session, admin: Administrator, client: Client
    ) -> tuple[list[str], dict[str, list[str]]]:
        named = _check_scopes(session, admin, scopes)
        before = set(get_grants(session, client.id))
        after = combine(before, named)
        texts = [str(scope) for scope in after]
        return replace_grants(session, admin, client.public_id, texts, reason=reason), {
            "added": sorted(map(str, after - before)),
            "removed": sorted(map(str, before - after)),
        }

    client, (grants, changes) = _run_on_client(tenant, PrincipalKind.AGENT, agent, work)
    lines = [
        f"{label.capitalize()}: {' '.join(texts)}" for label, texts in changes.items() if texts
    ]
    summary = f"Scopes of agent {client.name}: {' '.join(grants) or 'none'}"
    print_result(
        {"agent_id": client.public_id, "grants": grants, **changes, "changed": bool(lines)},
        "\n".join([*(lines or ["Nothing changed."]), summary]),
        as_json=as_json,
    )


def build_access_commands(kind: PrincipalKind) -> list[click.Command]:
    """Return the commands that agents and services have in common."""
    noun = "an agent" if kind is PrincipalKind.AGENT else "a service"
    name = "packer" if kind is PrincipalKind.AGENT else "checkout"

    def command(verb: str, summary: str, details: str) -> Callable[..., click.Command]:
        def decorate(function: Callable[..., None]) -> click.Command:
            function = json_option(handle_errors(function))
            function = tenant_option(click.argument("reference", metavar=kind.upper())(function))
            return click.command(
                verb,
                help=f"{summary}\n\n{kind.upper()} is a name or an ID. {details}",
                epilog=format_examples(f"restante {kind} {verb} --tenant acme {name}"),
            )(function)

        return decorate

    @command(
        "disable",
        f"Block {noun} until it is enabled again.",
        "Its tokens stop working, and it cannot get new ones. It keeps its secrets and scopes.",
    )
    @reason_option
    def disable(tenant: str, reference: str, *, reason: str | None, as_json: bool) -> None:
        _set_status(tenant, kind, reference, ClientStatus.DISABLED, reason, as_json=as_json)

    @command(
        "enable", f"Restore the access of a disabled {kind}.", "Its secrets and scopes work again."
    )
    @reason_option
    def enable(tenant: str, reference: str, *, reason: str | None, as_json: bool) -> None:
        _set_status(tenant, kind, reference, ClientStatus.ACTIVE, reason, as_json=as_json)

    @command(
        "remove",
        f"Remove {noun} permanently.",
        "Its credentials and scopes are revoked, and its name cannot be reused. The server cancels "
        "an agent's scheduled, pending and claimed events.",
    )
    @reason_option
    @click.option("--yes", is_flag=True, help="Do not ask for confirmation in a terminal.")
    def remove(
        tenant: str, reference: str, *, reason: str | None, yes: bool, as_json: bool
    ) -> None:
        if not yes and sys.stdin.isatty():
            click.confirm(f"Permanently remove the {kind} {reference!r}?", abort=True, err=True)
        _set_status(tenant, kind, reference, ClientStatus.REMOVED, reason, as_json=as_json)

    @command(
        "rotate-secret",
        "Replace the client secret and print the new one.",
        "The older secrets, and the access tokens that were issued for them, stop working at once. "
        "Public keys and device logins keep working.",
    )
    @click.option(
        "--keep-old",
        is_flag=True,
        help="Keep the old secret valid while you deploy the new one. Afterwards, run `restante "
        f"{kind} revoke-old-secrets`.",
    )
    def rotate(tenant: str, reference: str, *, keep_old: bool, as_json: bool) -> None:
        _rotate_secret(tenant, kind, reference, keep_old=keep_old, as_json=as_json)

    @command(
        "revoke-old-secrets",
        "Revoke every client secret but the newest.",
        "Use this command to finish a rotation that you started with `rotate-secret --keep-old`.",
    )
    def revoke_old(tenant: str, reference: str, *, as_json: bool) -> None:
        client, revoked = _run_on_client(
            tenant,
            kind,
            reference,
            lambda s, admin, found: revoke_old_secrets(s, admin, kind, found.public_id),
        )
        text = f"Old secrets of {kind} {client.name} revoked: {len(revoked)}."
        print_result({f"{kind}_id": client.public_id, "revoked": revoked}, text, as_json=as_json)

    return [disable, enable, remove, rotate, revoke_old]


def _set_status(
    tenant: str,
    kind: PrincipalKind,
    reference: str,
    status: ClientStatus,
    reason: str | None,
    *,
    as_json: bool,
) -> None:
    before, _ = _run_on_client(
        tenant,
        kind,
        reference,
        lambda s, admin, found: set_status(s, admin, kind, found.public_id, status, reason=reason),
    )
    changed = before.status is not status
    print_result(
        {f"{kind}_id": before.public_id, "name": before.name, "status": status, "changed": changed},
        f"{kind.capitalize()} {before.name} is {'now' if changed else 'already'} {status}.",
        as_json=as_json,
    )


def _rotate_secret(
    tenant: str, kind: PrincipalKind, reference: str, *, keep_old: bool, as_json: bool
) -> None:
    try:
        client, (created, revoked) = _run_on_client(
            tenant,
            kind,
            reference,
            lambda s, admin, found: rotate_secret(
                s, admin, kind, found.public_id, keep_old=keep_old
            ),
        )
    except TooManyKeys:
        raise TooManyKeys(
            f"The {kind} already has two secrets, so run `restante {kind} revoke-old-secrets` "
            "first, or omit --keep-old."
        ) from None
    fields = {"client_id": client.public_id, "client_secret": created.secret or ""}
    outcome = (
        f"The old secret works until you run `restante {kind} revoke-old-secrets`."
        if keep_old
        else f"Old secrets revoked, with their access tokens: {len(revoked)}."
    )
    data = {f"{kind}_id": client.public_id, **fields, "credential_id": created.public_id}
    print_result(
        {**data, "revoked": revoked}, f"{format_credentials(fields)}\n{outcome}", as_json=as_json
    )


def _run_on_client(
    tenant: str,
    kind: PrincipalKind,
    reference: str,
    work: Callable[[Session, Administrator, Client], T],
) -> tuple[Client, T]:
    """Lock a client and run `work` on it. Return the client as it was before, and the result."""

    def run(session: Session) -> tuple[Client, T]:
        admin = get_administrator(session, tenant)
        client = lookup_client(session, admin.tenant_id, kind, reference, locked=True)
        if client is None:
            raise NotFound(
                f"No {kind} in this tenant has the ID or name {reference!r}. To see the {kind}s, "
                f"run `restante {kind} list`."
            )
        return client, work(session, admin, client)

    with open_database() as database:
        return database.run(run)
