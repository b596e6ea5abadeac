"""The `restante source` commands, which manage inbound webhooks.

No command takes a secret as an argument, because other users can read a process's arguments.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, BinaryIO, TypeVar

import click
from sqlalchemy.orm import Session

from restante.accounts.names import check_name, display_names
from restante.accounts.operators import Administrator
from restante.errors import NotFound, RecipientRefused, ValidationFailed
from restante.sources.counts import Outcome
from restante.sources.manage import (
    SourceDetails,
    create_source,
    delete_source,
    describe_refused_recipients,
    find_source_by_name,
    get_source,
    list_sources,
    update_source,
)
from restante.sources.schemes import Scheme
from restante.sources.secrets import (
    CHOSEN_SECRET_SCHEMES,
    MAX_SECRET_LENGTH,
    SourceSecrets,
    generate_secret,
)
from restante.storage.clock import format_timestamp
from restante_server.cli.accounts import Page, get_administrator, pagination_options, print_page
from restante_server.cli.base import (
    format_examples,
    handle_errors,
    json_option,
    open_database,
    print_result,
    tenant_option,
)
from restante_server.cli.if_missing import describe_creation, find_or_create, if_missing_option
from restante_server.cli.public_url import load_public_url
from restante_server.config import load_settings

T = TypeVar("T")

SECRET_VARIABLE = "RESTANTE_SOURCE_SECRET"
RECIPIENT_HELP = "The name or ID of an agent that gets the events. Repeat the option for more."
TYPE_HELP = (
    "Publish only this event type, such as github.push or 'stripe.invoice.*'. Repeat the option "
    "for more. Deliveries of other types are dropped and cannot be redelivered."
)

source_argument = click.argument("reference", metavar="SOURCE")
pointer_option = click.option(
    "--ordering-key-pointer",
    metavar="POINTER",
    help="A JSON Pointer into the body, such as /repository/id. Events with the same value there "
    "are handled in order.",
)
secret_option = click.option(
    "--secret-file",
    type=click.File("rb"),
    metavar="FILE",
    help="Read the signing secret from this file. With -, read standard input, or prompt in a "
    f"terminal. You can also set {SECRET_VARIABLE}.",
)


@click.group()
def source() -> None:
    """Manage sources, which turn inbound webhooks into events."""


@source.command(
    "create",
    epilog=format_examples(
        "restante source create --tenant acme --name github --scheme github\n"
        "--project shop --recipient reviewer --type github.pull_request",
        "restante source create --tenant acme --name slack --scheme slack\n"
        "--project shop --recipient helper --secret-file slack-secret.txt",
    ),
)
@tenant_option
@click.option("--name", required=True, help="The name that events show as their producer.")
@click.option(
    "--scheme",
    required=True,
    type=click.Choice([scheme.value for scheme in Scheme]),
    help="How the provider signs its deliveries.",
)
@click.option("--project", required=True, metavar="SLUG", help="The project of the events.")
@click.option(
    "--recipient",
    "--to",
    "recipients",
    required=True,
    multiple=True,
    metavar="AGENT",
    help=RECIPIENT_HELP,
)
@click.option("--type", "types", multiple=True, metavar="TYPE", help=TYPE_HELP)
@pointer_option
@secret_option
@if_missing_option
@json_option
@handle_errors
def create(
    *,
    tenant: str,
    name: str,
    scheme: str,
    types: tuple[str, ...],
    secret_file: BinaryIO | None,
    if_missing: bool,
    as_json: bool,
    **settings: Any,
) -> None:
    """Create a source and print the URL to give to the provider.

    If you give no secret, a github or standard_webhooks source gets a random one, which is printed
    once. Stripe and Slack issue their own. You can set it later with `restante source
    set-secret`, and the source refuses every delivery until then.
    """
    provider, secret, generated = Scheme(scheme), _read_secret(secret_file), None
    if secret is None and provider in CHOSEN_SECRET_SCHEMES:
        secret = generated = generate_secret(provider)

    def find(session: Session) -> SourceDetails | None:
        return find_source_by_name(session, get_administrator(session, tenant), check_name(name))

    def add(session: Session) -> SourceDetails:
        return create_source(
            session,
            get_administrator(session, tenant),
            _open_secrets(),
            name=name,
            scheme=provider,
            secret=secret,
            types=types or None,
            **settings,
        )

    with _explain_refused_recipients():
        found, is_new = find_or_create(find, add, if_missing=if_missing)
    headline = describe_creation("source", name, found.public_id, is_new=is_new)
    _print_change(found, headline, generated if is_new else None, as_json=as_json, created=is_new)
    if is_new and types:
        _warn_about_filter(found)


@source.command("list")
@tenant_option
@pagination_options
@json_option
@handle_errors
def list_tenant_sources(tenant: str, *, limit: int, token: str | None, as_json: bool) -> None:
    """List a tenant's sources, sorted by name. Secrets are never shown."""

    def work(session: Session) -> Page:
        admin = get_administrator(session, tenant)
        sources, next_token = list_sources(session, admin, limit=limit, token=token)
        return list(map(_serialize, sources)), next_token

    columns = ("source_id", "name", "scheme", "project", "last_delivery_at", "refused")
    print_page("sources", work, columns, as_json=as_json)


@source.command("show", epilog=format_examples("restante source show --tenant acme github"))
@tenant_option
@source_argument
@json_option
@handle_errors
def show(tenant: str, reference: str, *, as_json: bool) -> None:
    """Show a source's URL, settings and delivery counts.

    SOURCE is the source's name or ID.
    """

    def work(session: Session, admin: Administrator) -> tuple[SourceDetails, dict[str, str]]:
        found = _find_source(session, admin, reference)
        return found, display_names(session, admin.tenant_id, found.recipients)

    found, names = _run(tenant, work)
    print_result(_serialize(found), _describe(found, names), as_json=as_json)


@source.command(
    "update",
    epilog=format_examples(
        "restante source update --tenant acme github\n--type github.push --type github.issues"
    ),
)
@tenant_option
@source_argument
@click.option("--name", help="The new name.")
@click.option("--project", metavar="SLUG", help="The new project.")
@click.option(
    "--recipient", "--to", "recipients", multiple=True, metavar="AGENT", help=RECIPIENT_HELP
)
@click.option("--type", "types", multiple=True, metavar="TYPE", help=TYPE_HELP)
@click.option("--all-types", is_flag=True, help="Publish every event type.")
@pointer_option
@click.option("--no-ordering-key", is_flag=True, help="Publish events without an ordering key.")
@click.option(
    "--revoke-old-secrets", is_flag=True, help="Stop accepting replaced secrets immediately."
)
@json_option
@handle_errors
def update(
    *,
    tenant: str,
    reference: str,
    all_types: bool,
    no_ordering_key: bool,
    revoke_old_secrets: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Change a source's settings. Its URL stays the same.

    SOURCE is the source's name or ID. --recipient and --type replace the whole list.
    """
    changes = {name: value for name, value in options.items() if value not in (None, ())}
    for is_set, field, both in (
        (all_types, "types", "--type or --all-types"),
        (no_ordering_key, "ordering_key_pointer", "--ordering-key-pointer or --no-ordering-key"),
    ):
        if is_set and field in changes:
            raise click.UsageError(f"Use either {both}, not both.")
        if is_set:
            changes[field] = None
    if not changes and not revoke_old_secrets:
        raise click.UsageError("Give at least one setting to change, such as --recipient.")

    def work(session: Session, admin: Administrator) -> SourceDetails:
        source_id = _find_source(session, admin, reference).public_id
        return update_source(
            session,
            admin,
            _open_secrets(),
            source_id,
            revoke_old_secrets=revoke_old_secrets,
            **changes,
        )

    found = _run(tenant, work)
    _print_change(found, f"Updated source {found.name}.", None, as_json=as_json)
    if changes.get("types"):
        _warn_about_filter(found)


@source.command(
    "rotate-secret",
    epilog=format_examples("restante source rotate-secret --tenant acme stripe"),
)
@tenant_option
@source_argument
@secret_option
@click.option(
    "--revoke-old-secrets",
    is_flag=True,
    help="Stop accepting the old secrets immediately, for example after a leak.",
)
@json_option
@handle_errors
def rotate_secret(
    tenant: str,
    reference: str,
    secret_file: BinaryIO | None,
    *,
    revoke_old_secrets: bool,
    as_json: bool,
) -> None:
    """Set or replace a source's signing secret.

    SOURCE is the source's name or ID. The old secret stays valid for 24 hours.

    If you give no secret, a github or standard_webhooks source gets a random one, which is printed
    once. For Stripe and Slack, the command prompts for the provider's secret, or reads it from
    standard input.
    """
    current = _run(tenant, lambda session, admin: _find_source(session, admin, reference))
    secret, generated = _read_secret(secret_file), None
    if secret is None and current.scheme in CHOSEN_SECRET_SCHEMES:
        secret = generated = generate_secret(current.scheme)
    elif secret is None:
        secret = _read_secret(sys.stdin.buffer)
    found = _run(
        tenant,
        lambda session, admin: update_source(
            session,
            admin,
            _open_secrets(),
            current.public_id,
            secret=secret,
            revoke_old_secrets=revoke_old_secrets,
        ),
    )
    headline = f"Set the secret of source {found.name}."
    if found.old_secret_expires_at is not None:
        headline += f" The old one is valid until {format_timestamp(found.old_secret_expires_at)}."
    _print_change(found, headline, generated, as_json=as_json)


source.add_command(
    click.Command(
        "set-secret",
        callback=rotate_secret.callback,
        params=rotate_secret.params,
        help="Set a source's first signing secret.\n\nThis is another name for `rotate-secret`.",
        epilog=format_examples("restante source set-secret --tenant acme stripe"),
    )
)


@source.command("delete", epilog=format_examples("restante source delete --tenant acme github"))
@tenant_option
@source_argument
@json_option
@handle_errors
def delete(tenant: str, reference: str, *, as_json: bool) -> None:
    """Delete a source. Its URL stops working, and its events are kept.

    SOURCE is the source's name or ID.
    """

    def work(session: Session, admin: Administrator) -> SourceDetails:
        found = _find_source(session, admin, reference)
        delete_source(session, admin, found.public_id)
        return found

    found = _run(tenant, work)
    text = f"Deleted source {found.name}. Also delete the webhook at the provider."
    print_result({"source_id": found.public_id}, text, as_json=as_json)


def _run(tenant: str, work: Callable[[Session, Administrator], T]) -> T:
    """Run `work` in one transaction, as an administrator of the tenant."""
    with _explain_refused_recipients(), open_database() as database:
        return database.run(lambda session: work(session, get_administrator(session, tenant)))


@contextmanager
def _explain_refused_recipients() -> Iterator[None]:
    try:
        yield
    except RecipientRefused as error:
        raise ValidationFailed.at("/recipients", describe_refused_recipients(error)) from None


def _open_secrets() -> SourceSecrets:
    return SourceSecrets(load_settings().secret_keys)


def _find_source(session: Session, admin: Administrator, reference: str) -> SourceDetails:
    """Return the source with this name or id, or raise NotFound."""
    with suppress(NotFound):
        return get_source(session, admin, reference)
    if reference.isprintable() and (found := find_source_by_name(session, admin, reference)):
        return found
    raise NotFound(
        f"No source in this tenant has the ID or name {reference!r}. To see the sources, run "
        "`restante source list`."
    )


def _read_secret(file: BinaryIO | None) -> str | None:
    """Return the secret from the file, a prompt or the environment, or None if none is given."""
    if file is None:
        return os.environ.get(SECRET_VARIABLE)
    if file.isatty():
        return str(click.prompt("Signing secret", hide_input=True, err=True)).strip()
    # Undecodable bytes become characters that the validation rejects.
    return file.read(8 * MAX_SECRET_LENGTH).decode(errors="surrogateescape").strip()


def _print_change(
    found: SourceDetails, headline: str, generated: str | None, *, as_json: bool, **extra: Any
) -> None:
    """Print a source after a change, with the secret only if this command generated it."""
    data = _serialize(found) | extra
    lines = [headline, f"URL: {data['url']}"]
    if generated is not None:
        data["secret"] = generated
        lines += [f"Secret: {generated}", "Give the secret to the provider now. It is shown once."]
    print_result(data, "\n".join(lines), as_json=as_json)
    if not found.has_secret:
        click.echo(
            "The source has no secret yet, so it refuses every delivery. Set the provider's "
            "signing secret with `restante source set-secret`.",
            err=True,
        )


def _warn_about_filter(found: SourceDetails) -> None:
    click.echo(
        f"The source publishes only these types: {', '.join(found.types or ())}. Check their "
        "spelling. A delivery of any other type is dropped for good, and redelivering it after you "
        "change the filter has no effect.",
        err=True,
    )


def _describe(found: SourceDetails, names: dict[str, str]) -> str:
    secret = "set" if found.has_secret else "not set, so every delivery is refused"
    if found.old_secret_expires_at is not None:
        secret += f", old one valid until {format_timestamp(found.old_secret_expires_at)}"
    facts = {
        "Source": f"{found.name} ({found.public_id})",
        "URL": found.build_url(load_public_url()),
        "Scheme": found.scheme,
        "Secret": secret,
        "Project": found.project,
        "Recipients": ", ".join(names.get(agent_id, agent_id) for agent_id in found.recipients),
        "Types": ", ".join(found.types or ["all"]),
        "Ordering key": found.ordering_key_pointer or "none",
    }
    lines = [f"{label + ':':<15}{value}" for label, value in facts.items()]
    lines += ["", f"{'outcome':<15}{'count':<8}last"]
    for outcome in Outcome:
        count = found.counts[outcome]
        last = format_timestamp(count.last_at) or "-"
        # A sender chooses part of the detail, so keep its control characters off the terminal.
        detail = "".join(filter(str.isprintable, count.last_detail or ""))
        lines.append(f"{outcome:<15}{count.count:<7} {last}  {detail}".rstrip())
    if found.filter_drops_everything:
        lines.append(
            "\nWarning: since the source was last changed, its type filter has dropped deliveries "
            "and accepted none. Compare Types with the last ignored type, and correct the filter "
            "with `restante source update --type`. Dropped deliveries cannot be redelivered."
        )
    return "\n".join(lines)


def _serialize(found: SourceDetails) -> dict[str, Any]:
    return {
        "source_id": found.public_id,
        "name": found.name,
        "url": found.build_url(load_public_url()),
        "scheme": found.scheme,
        "project": found.project,
        "recipients": list(found.recipients),
        "types": found.types and list(found.types),
        "ordering_key_pointer": found.ordering_key_pointer,
        "has_secret": found.has_secret,
        "old_secret_expires_at": format_timestamp(found.old_secret_expires_at),
        "created_at": format_timestamp(found.created_at),
        "updated_at": format_timestamp(found.updated_at),
        "last_delivery_at": format_timestamp(found.last_delivery_at),
        "refused": found.refused,
        "filter_drops_everything": found.filter_drops_everything,
        "deliveries": {
            outcome: {
                "count": count.count,
                "last_at": format_timestamp(count.last_at),
                "last_detail": count.last_detail,
            }
            for outcome, count in found.counts.items()
        },
    }
