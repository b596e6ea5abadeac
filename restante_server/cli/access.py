"""The commands that control the access of agents and services: scopes, status and secrets."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

import click
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import find_client
from restante.accounts.grants import allows, check_grants, get_grants, replace_grants
from restante.accounts.projects import load_projects
from restante.auth.credentials import revoke_old_secrets, rotate_secret
from restante.errors import NotFound, TooManyKeys, ValidationFailed
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.operations.offboarding import set_status
from restante.permissions.scopes import Scope
from restante.reporting.inboxes.grant_effects import describe_effects
from restante_server.cli import base
from restante_server.cli.accounts import format_credentials
from restante_server.cli.output import print_result
from restante_server.cli.transactions import run_as_admin

T = TypeVar("T")


def build_scope_commands(kind: PrincipalKind) -> list[click.Command]:
    """Return the commands that change the scopes of an agent or a service."""
    if kind is PrincipalKind.AGENT:
        noun, example, others = "an agent", "packer agent:shop:claim", ""
    else:
        noun, example = "a service", "checkout agent:shop:publish"
        others = ", or a tenant scope such as tenant:events:read"
    options = base.combine_options(
        base.tenant_option,
        click.argument("reference", metavar=kind.upper()),
        click.argument("scopes", metavar="SCOPE...", nargs=-1, required=True),
        base.reason_option(),
    )

    @base.command(
        help=f"Add scopes to {noun}.\n\n{kind.upper()} is a name or an ID. A SCOPE is "
        f"agent:PROJECT:ACTION, with * for all projects{others}. The {kind} keeps its other scopes. "
        "The output says when each of its credentials gets the new ones.",
        examples=[f"restante {kind} grant --tenant acme {example}"],
    )
    @options
    def grant(tenant: str, reference: str, scopes: Sequence[str], *, reason: str | None) -> None:
        _change_grants(tenant, kind, reference, scopes, set.union, reason=reason)

    @base.command(
        help=f"Take scopes away from {noun}.\n\n{kind.upper()} is a name or an ID. The scopes stop "
        f"working at once, even in tokens that were already issued. A scope that the {kind} does "
        "not have is skipped.",
        examples=[f"restante {kind} revoke --tenant acme {example}"],
    )
    @options
    def revoke(tenant: str, reference: str, scopes: Sequence[str], *, reason: str | None) -> None:
        _change_grants(tenant, kind, reference, scopes, _withdraw, reason=reason)

    return [grant, revoke]


def _withdraw(current: set[Scope], named: Sequence[Scope]) -> set[Scope]:
    """Return the remaining grants. Raise ValidationFailed if one of them covers a named scope."""
    remaining = current.difference(named)
    for scope in named:
        if wider := next((kept for kept in remaining if allows(kept, scope)), None):
            raise ValidationFailed(
                f"Nothing was revoked, because {wider} would still allow {scope}. Revoke {wider} "
                "too, and grant the projects that should remain."
            )
    return remaining


def _check_scopes(
    session: Session, admin: AdminCaller, kind: PrincipalKind, scopes: Sequence[str]
) -> list[Scope]:
    """Parse the scopes that the user typed. Raise ValidationFailed with a complete sentence."""
    slugs = load_projects(session, admin.tenant_id)
    try:
        return check_grants(scopes, kind, slugs=slugs, pointer="/scopes")
    except ValidationFailed as error:
        problem = error.members["errors"][0]
        subject = "the list " if problem["pointer"] == "/scopes" else ""
        raise ValidationFailed(
            f"Nothing was changed, because {subject}{problem['detail']}."
        ) from None


def _change_grants(
    tenant: str,
    kind: PrincipalKind,
    reference: str,
    scopes: Sequence[str],
    combine: Callable[[set[Scope], Sequence[Scope]], set[Scope]],
    *,
    reason: str | None,
) -> None:
    def work(session: Session, admin: AdminCaller) -> tuple[Client, set[str], list[str], list[str]]:
        client = _lock_client(session, admin, kind, reference)
        named = _check_scopes(session, admin, kind, scopes)
        before = set(get_grants(session, client.id))
        wanted = combine(before, named)
        effects = describe_effects(session, admin.tenant_id, client.id, before=before, after=wanted)
        texts = [str(scope) for scope in wanted]
        after = replace_grants(session, admin, client.public_id, texts, kind=kind, reason=reason)
        return client, set(map(str, before)), after, effects

    client, before, grants, effects = run_as_admin(tenant, work)
    changes = {"added": sorted(set(grants) - before), "removed": sorted(before - set(grants))}
    lines = [
        f"{label.capitalize()}: {' '.join(texts)}" for label, texts in changes.items() if texts
    ]
    summary = f"Scopes of {kind} {client.name}: {' '.join(grants) or 'none'}"
    data = {f"{kind}_id": client.public_id, "grants": grants, **changes, "changed": bool(lines)}
    print_result(data, *(lines or ["Nothing changed."]), *effects, summary)


def build_access_commands(kind: PrincipalKind) -> list[click.Command]:
    """Return the commands that agents and services have in common."""
    noun = "an agent" if kind is PrincipalKind.AGENT else "a service"
    name = "packer" if kind is PrincipalKind.AGENT else "checkout"
    argument = click.argument("reference", metavar=kind.upper())
    shared_options = base.combine_options(base.tenant_option, argument, base.json_option)

    def client_command(
        verb: str, summary: str, details: str
    ) -> Callable[[base.Callback], base.Command]:
        text = f"{summary}\n\n{kind.upper()} is a name or an ID. {details}"
        create = base.command(
            verb, help=text, examples=[f"restante {kind} {verb} --tenant acme {name}"]
        )
        return lambda callback: create(shared_options(callback))

    @client_command(
        "disable",
        f"Block {noun} until it is enabled again.",
        "Its tokens stop working, and it cannot get new ones. It keeps its secrets and scopes.",
    )
    @base.reason_option()
    def disable(tenant: str, reference: str, *, reason: str | None) -> None:
        _set_status(tenant, kind, reference, ClientStatus.DISABLED, reason)

    @client_command(
        "enable", f"Restore the access of a disabled {kind}.", "Its secrets and scopes work again."
    )
    @base.reason_option()
    def enable(tenant: str, reference: str, *, reason: str | None) -> None:
        _set_status(tenant, kind, reference, ClientStatus.ACTIVE, reason)

    @client_command(
        "remove",
        f"Remove {noun} permanently.",
        "Its credentials and scopes are revoked, and its name cannot be reused. The server cancels "
        "an agent's scheduled, pending and claimed events.",
    )
    @base.reason_option()
    @base.yes_option
    def remove(tenant: str, reference: str, *, reason: str | None, yes: bool) -> None:
        base.confirm_in_terminal(f"Permanently remove the {kind} {reference!r}?", yes=yes)
        _set_status(tenant, kind, reference, ClientStatus.REMOVED, reason)

    @client_command(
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
    def rotate(tenant: str, reference: str, *, keep_old: bool) -> None:
        _rotate_secret(tenant, kind, reference, keep_old=keep_old)

    @client_command(
        "revoke-old-secrets",
        "Revoke every client secret but the newest.",
        "Use this command to finish a rotation that you started with `rotate-secret --keep-old`.",
    )
    def revoke_old(tenant: str, reference: str) -> None:
        client, revoked = _run_on_client(tenant, kind, reference, revoke_old_secrets)
        text = f"Old secrets of {kind} {client.name} revoked: {len(revoked)}."
        print_result({f"{kind}_id": client.public_id, "revoked": revoked}, text)

    return [disable, enable, remove, rotate, revoke_old]


def _set_status(
    tenant: str, kind: PrincipalKind, reference: str, status: ClientStatus, reason: str | None
) -> None:
    def work(session: Session, admin: AdminCaller) -> tuple[Client, bool]:
        client = _lock_client(session, admin, kind, reference)
        changed = client.status is not status
        return set_status(session, admin, kind, client.public_id, status, reason=reason), changed

    client, changed = run_as_admin(tenant, work)
    print_result(
        {f"{kind}_id": client.public_id, "name": client.name, "status": status, "changed": changed},
        f"{kind.capitalize()} {client.name} is {'now' if changed else 'already'} {status}.",
    )


def _rotate_secret(tenant: str, kind: PrincipalKind, reference: str, *, keep_old: bool) -> None:
    rotate = partial(rotate_secret, keep_old=keep_old)
    try:
        client, (created, secret, revoked) = _run_on_client(tenant, kind, reference, rotate)
    except TooManyKeys:
        raise TooManyKeys(
            f"The {kind} already has two secrets. If the newer one is deployed, run `restante "
            f"{kind} revoke-old-secrets` first. If it is lost, revoke it on the {kind}'s page in "
            "the console instead, so that the older one keeps working."
        ) from None
    fields = {"client_id": client.public_id, "client_secret": secret}
    outcome = (
        f"The old secret works until you run `restante {kind} revoke-old-secrets`."
        if keep_old
        else f"Old secrets revoked, with their access tokens: {len(revoked)}."
    )
    data = {f"{kind}_id": client.public_id, **fields, "credential_id": created.public_id}
    credentials = format_credentials(client.public_id, fields["client_secret"])
    print_result({**data, "revoked": revoked}, credentials, f"# {outcome}")


def _run_on_client(
    tenant: str, kind: PrincipalKind, reference: str, change: Callable[..., T]
) -> tuple[Client, T]:
    """Lock a client and call `change(session, admin, kind, id)`. Return the client and the result."""

    def work(session: Session, admin: AdminCaller) -> tuple[Client, T]:
        client = _lock_client(session, admin, kind, reference)
        return client, change(session, admin, kind, client.public_id)

    return run_as_admin(tenant, work)


def _lock_client(
    session: Session, admin: AdminCaller, kind: PrincipalKind, reference: str
) -> Client:
    client = find_client(session, admin.tenant_id, kind, reference, locked=True)
    if client is None:
        raise NotFound(
            f"No {kind} in this tenant has the ID or name {reference!r}. To see the {kind}s, "
            f"run `restante {kind} list`."
        )
    return client
