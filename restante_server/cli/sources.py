"""The `restante source` commands, which manage sources.

No command takes a secret as an argument, because other users can read a process's arguments.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from copy import copy
from functools import partial
from typing import Any, BinaryIO

import click
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.names import check_name, display_names
from restante.errors import NotFound, RecipientRefused, ValidationFailed
from restante.models.sources import Outcome, Scheme, Source
from restante.sources import manage
from restante.sources import secrets as source_secrets
from restante.sources.providers import PROVIDERS
from restante.sources.summary import summarize_source
from restante.storage.clock import format_timestamp
from restante_server.cli import base
from restante_server.cli.if_missing import describe_creation, get_or_create
from restante_server.cli.output import print_notice, print_page, print_result, serialize_value
from restante_server.cli.public_url import load_public_url
from restante_server.cli.transactions import get_admin_caller, run_as_admin
from restante_server.secret_key import list_command_secret_keys

SECRET_VARIABLE = "RESTANTE_SOURCE_SECRET"
RECIPIENT_HELP = "The name or ID of an agent that gets the events. Repeat the option for more."
HEADER_HELP = "For hmac and token: the header that has the signature or token."
PLACE_HELP = "For hmac and token: the header or JSON Pointer that has {}. '' removes it."
TYPE_HELP = (
    "Publish only this event type, such as github.push or 'stripe.invoice.*'. Repeat the option "
    "for more. Deliveries of other types are dropped and cannot be redelivered."
)

recipient_option = partial(
    click.option,
    "--recipient",
    "--to",
    "recipients",
    multiple=True,
    metavar="AGENT",
    help=RECIPIENT_HELP,
)
source_argument = click.argument("reference", metavar="SOURCE")
setting_options = base.combine_options(
    click.option(
        "--ordering-key-pointer",
        metavar="POINTER",
        help="A JSON Pointer into the body, such as /repository/id. Events with the same value there "
        "are handled in order. By default, those of one pull request, issue or alert are.",
    ),
    click.option(
        "--include-own-messages/--ignore-own-messages",
        default=None,
        help="Whether to publish a Slack app's own messages, and comments and reviews by GitHub "
        "bots. They are ignored by default.",
    ),
    click.option(
        "--allow-loops/--stop-loops",
        default=None,
        help="Whether an agent may answer its own messages in an issue or pull request "
        "without end. Such loops are stopped by default.",
    ),
    click.option(
        "--supersede-type",
        "supersede_types",
        multiple=True,
        metavar="TYPE",
        help="Of the waiting events with these types and one ordering key, keep only the newest. "
        "Repeat the option, as in pull_request.opened and pull_request.synchronize.",
    ),
    click.option(
        "--newest-only",
        is_flag=True,
        default=None,
        help="Keep only the newest push to each pull request. Monitors do this for alerts by default.",
    ),
    click.option("--signature-header", metavar="NAME", help=HEADER_HELP),
    click.option("--type-from", metavar="PLACE", help=PLACE_HELP.format("the event type")),
    click.option("--id-from", metavar="PLACE", help=PLACE_HELP.format("the delivery's ID")),
    click.option("--title-from", metavar="PLACE", help=PLACE_HELP.format("the event's title")),
)
"""The options that `create` and `update` pass on unchanged."""
secret_option = click.option(
    "--secret-file",
    type=click.File("rb"),
    metavar="FILE",
    help="Read the signing secret from this file. With -, read standard input, or prompt in a "
    f"terminal. You can also set {SECRET_VARIABLE}.",
)


@click.group(cls=base.Group)
def source() -> None:
    """Manage webhook sources, which turn deliveries into events."""


@source.command(
    "create",
    examples=[
        (
            "restante source create --tenant acme --name github --scheme github\n"
            "--recipient reviewer --type github.pull_request"
        ),
        (
            "restante source create --tenant acme --name slack --scheme slack\n"
            "--recipient helper --secret-file slack-secret.txt"
        ),
    ],
)
@base.tenant_option
@click.option("--name", required=True, help="The name that events show as their sender.")
@click.option(
    "--scheme",
    required=True,
    type=click.Choice([scheme.value for scheme in Scheme]),
    metavar="SCHEME",
    help=f"The provider, or how it signs its deliveries: {', '.join(Scheme)}.",
)
@click.option(
    "--project",
    metavar="SLUG",
    help="The project of the events. Required if the tenant has several.",
)
@recipient_option(required=True)
@click.option("--type", "types", multiple=True, metavar="TYPE", help=TYPE_HELP)
@setting_options
@secret_option
@base.if_missing_option
def create(
    tenant: str,
    name: str,
    scheme: str,
    secret_file: BinaryIO | None,
    *,
    if_missing: bool,
    **options: Any,
) -> None:
    """Create a source and print its URL.

    If you give no secret, a random one is printed once. Linear, PagerDuty, Sentry, Slack and Stripe
    issue their own. Set it later with `restante source set-secret`. Until then, the source
    refuses every delivery.
    """
    provider, secret, generated = Scheme(scheme), _read_secret(secret_file), None
    if secret is None and provider in source_secrets.CHOSEN_SECRET_SCHEMES:
        secret = generated = source_secrets.generate_secret(provider)

    def find(session: Session) -> Source | None:
        return manage.find_source_by_name(
            session, get_admin_caller(session, tenant), check_name(name)
        )

    def add(session: Session) -> Source:
        admin, settings = get_admin_caller(session, tenant), base.select_given(options)
        return manage.create_source(
            session,
            admin,
            _open_secrets(session),
            name=name,
            scheme=provider,
            secret=secret,
            **settings,
        )

    def compare(session: Session, existing: Source) -> dict[str, bool]:
        matches = manage.compare_settings(session, existing, base.select_given(options))
        if secret is not None and (keys := list_command_secret_keys(session)):
            store = source_secrets.SourceSecrets(keys)
            matches["secret_file"] = store.is_current(session, existing.id, secret)
        return matches | {"scheme": provider is existing.scheme}

    with _explain_refused_recipients():
        found, is_new = get_or_create(find, add, if_missing=if_missing, compare=compare)
    headline = describe_creation("source", name, found.public_id, is_new=is_new)
    _print_change(found, headline, generated if is_new else None, created=is_new)
    if is_new and found.types:
        _warn_about_filter(found)


@source.command("list")
@base.tenant_option
@base.pagination_options
def list_tenant_sources(tenant: str, **paging: Any) -> None:
    """List a tenant's sources, sorted by name. Secrets are never shown."""
    page = run_as_admin(tenant, manage.list_sources, **paging)
    columns = ("source_id", "name", "scheme", "project", "last_delivery_at", "refused")
    print_page("sources", page.map(_serialize), columns)


@source.command("show", examples=["restante source show --tenant acme github"])
@base.tenant_option
@source_argument
def show(tenant: str, reference: str) -> None:
    """Show a source and its delivery counts.

    SOURCE is the source's name or ID.
    """

    def work(session: Session, admin: AdminCaller) -> tuple[Source, dict[str, str]]:
        found = _get_source(session, admin, reference)
        return found, display_names(session, admin.tenant_id, found.recipients)

    found, names = run_as_admin(tenant, work)
    print_result(_serialize(found), _describe(found, names))


@source.command(
    "update",
    examples=[
        "restante source update --tenant acme github\n--type github.push --type github.issues"
    ],
)
@base.tenant_option
@source_argument
@click.option("--name", help="The new name.")
@click.option("--project", metavar="SLUG", help="The new project.")
@recipient_option()
@click.option("--type", "types", multiple=True, metavar="TYPE", help=TYPE_HELP)
@click.option("--all-types", is_flag=True, help="Publish every event type.")
@setting_options
@click.option(
    "--no-ordering-key", is_flag=True, help="Remove the pointer, and use the default key."
)
@click.option("--no-supersede", is_flag=True, help="Stop superseding events.")
@click.option(
    "--revoke-old-secrets", is_flag=True, help="Stop accepting replaced secrets immediately."
)
def update(tenant: str, reference: str, *, revoke_old_secrets: bool, **options: Any) -> None:
    """Change a source's settings. Its URL stays the same.

    SOURCE is the source's name or ID. Options that can be repeated replace the whole list.
    """
    changes = base.select_given(options)
    if changes["no_supersede"] and "newest_only" in changes:
        raise click.UsageError("Use either --newest-only or --no-supersede, not both.")
    for flag, field, both in (
        ("all_types", "types", "--type or --all-types"),
        ("no_supersede", "supersede_types", "--supersede-type or --no-supersede"),
        ("no_ordering_key", "ordering_key_pointer", "--ordering-key-pointer or --no-ordering-key"),
    ):
        if changes.pop(flag):
            if field in changes:
                raise click.UsageError(f"Use either {both}, not both.")
            changes[field] = None
    if not changes and not revoke_old_secrets:
        raise click.UsageError("Give at least one setting to change, such as --recipient.")
    found = _update(tenant, reference, revoke_old_secrets=revoke_old_secrets, **changes)
    _print_change(found, f"Updated source {found.name}.", None)
    if changes.get("types"):
        _warn_about_filter(found)


@source.command("rotate-secret", examples=["restante source rotate-secret --tenant acme stripe"])
@base.tenant_option
@source_argument
@secret_option
@click.option(
    "--revoke-old-secrets",
    is_flag=True,
    help="Stop accepting the old secrets immediately, for example after a leak.",
)
def rotate_secret(
    tenant: str, reference: str, secret_file: BinaryIO | None, *, revoke_old_secrets: bool
) -> None:
    """Set or replace a source's signing secret.

    SOURCE is the source's name or ID. The current secret stays valid for 24 hours. A secret that
    was replaced earlier keeps its own deadline.

    If you give no secret, a random one is printed once. If the provider issues its own, the command
    prompts for it, or reads it from standard input.
    """
    current = run_as_admin(tenant, _get_source, reference)
    secret, generated = _read_secret(secret_file), None
    if secret is None and current.scheme in source_secrets.CHOSEN_SECRET_SCHEMES:
        secret = generated = source_secrets.generate_secret(current.scheme)
    elif secret is None:
        secret = _read_secret(sys.stdin.buffer)
    found = _update(tenant, current.public_id, secret=secret, revoke_old_secrets=revoke_old_secrets)
    headline = f"Set the secret of source {found.name}."
    if found.old_secret_expires_at is not None:
        until = format_timestamp(found.old_secret_expires_at)
        headline += f" The one that it replaces is valid until {until}."
    _print_change(found, headline, generated)


set_secret = copy(rotate_secret)
set_secret.name = "set-secret"
set_secret.help = (
    "Set a source's first signing secret.\n\nThis is another name for `rotate-secret`."
)
set_secret.epilog = base.format_examples("restante source set-secret --tenant acme stripe")
source.add_command(set_secret)


@source.command("delete", examples=["restante source delete --tenant acme github"])
@base.tenant_option
@source_argument
def delete(tenant: str, reference: str) -> None:
    """Delete a source. Its URL stops working, and its events are kept.

    SOURCE is the source's name or ID.
    """

    def work(session: Session, admin: AdminCaller) -> Source:
        found = _get_source(session, admin, reference)
        manage.delete_source(session, admin, found.public_id)
        return found

    found = run_as_admin(tenant, work)
    text = f"Deleted source {found.name}. Also delete the webhook at the provider."
    print_result({"source_id": found.public_id}, text)


def _update(tenant: str, reference: str, **changes: Any) -> Source:
    def work(session: Session, admin: AdminCaller) -> Source:
        source_id = _get_source(session, admin, reference).public_id
        return manage.update_source(session, admin, _open_secrets(session), source_id, **changes)

    with _explain_refused_recipients():
        return run_as_admin(tenant, work)


@contextmanager
def _explain_refused_recipients() -> Iterator[None]:
    try:
        yield
    except RecipientRefused as error:
        raise ValidationFailed.at(
            "/recipients", manage.describe_refused_recipients(error)
        ) from None


def _open_secrets(session: Session) -> source_secrets.SourceSecrets:
    return source_secrets.SourceSecrets(list_command_secret_keys(session))


def _get_source(session: Session, admin: AdminCaller, reference: str) -> Source:
    """Return the source with this name or id, or raise NotFound."""
    with suppress(NotFound):
        return manage.get_source(session, admin, reference)
    if reference.isprintable() and (found := manage.find_source_by_name(session, admin, reference)):
        return found
    raise NotFound(
        f"No source in this tenant has the ID or name {reference!r}. To list them, run "
        "`restante source list`."
    )


def _read_secret(file: BinaryIO | None) -> str | None:
    """Return the secret from the file, a prompt or the environment, or None if none is given."""
    if file is None:
        return os.environ.get(SECRET_VARIABLE)
    if file.isatty():
        return str(click.prompt("Signing secret", hide_input=True, err=True)).strip()
    # Undecodable bytes become characters that the validation rejects.
    content = file.read(8 * source_secrets.MAX_SECRET_LENGTH)
    return content.decode("utf-8-sig", "surrogateescape").strip()


def _print_change(found: Source, headline: str, generated: str | None, **extra: Any) -> None:
    """Print a source after a change, with the secret only if this command generated it."""
    data = _serialize(found) | extra
    lines = [headline, f"URL: {data['url']}"]
    if generated is not None:
        data["secret"] = generated
        lines += [f"Secret: {generated}", "Give the secret to the provider now. It is shown once."]
    print_result(data, *lines)
    if not found.has_secret:
        print_notice(
            "The source has no secret yet, so it refuses every delivery. Set the provider's "
            "signing secret with `restante source set-secret`."
        )


def _warn_about_filter(found: Source) -> None:
    print_notice(
        f"The source publishes only these types: {', '.join(found.types or ())}. Check their "
        "spelling. A delivery of any other type is dropped for good, and redelivering it after you "
        "change the filter has no effect."
    )


def _describe(found: Source, names: dict[str, str]) -> str:
    secret = "set" if found.has_secret else "not set, so every delivery is refused"
    if found.old_secret_expires_at is not None:
        secret += f", old one valid until {format_timestamp(found.old_secret_expires_at)}"
    facts = {
        "Source": f"{found.name} ({found.public_id})",
        "URL": found.build_url(load_public_url()),
        "Scheme": found.scheme,
        "Secret": secret,
        "Project": found.project.slug,
        "Recipients": ", ".join(names.get(agent_id, agent_id) for agent_id in found.recipients),
        "Types": ", ".join(found.types or ["all"]),
        "Superseding": ", ".join(found.supersede_types),
        "Ordering key": found.ordering_key_pointer
        or ("default" if PROVIDERS[found.scheme].ordering_keys else "none"),
        "Loop limit": "off" if found.allow_loops else "on",
        "Header": found.signature_header,
        "Type from": found.type_from,
        "ID from": found.id_from,
        "Title from": found.title_from,
    }
    if found.scheme in (Scheme.SLACK, Scheme.GITHUB):
        facts["Own messages"] = "published" if found.include_own_messages else "ignored"
    lines = [f"{label + ':':<14} {value}" for label, value in facts.items() if value]
    lines += ["", f"{'outcome':<18}{'count':<8}last"]
    for outcome in Outcome:
        count = found.counts[outcome]
        last = format_timestamp(count.last_at) or "-"
        # A sender chooses part of the detail, so keep its control characters off the terminal.
        detail = "".join(filter(str.isprintable, count.last_detail or ""))
        lines.append(f"{outcome:<18}{count.deliveries:<7} {last}  {detail}".rstrip())
    if found.filter_drops_everything:
        lines.append(
            "\nWarning: since the source was last changed, its type filter has dropped deliveries "
            "and accepted none. Compare Types with the last ignored type, and correct the filter "
            "with `restante source update --type`. Dropped deliveries cannot be redelivered."
        )
    return "\n".join(lines)


def _serialize(found: Source) -> dict[str, Any]:
    return dict(serialize_value(summarize_source(found, load_public_url())))
