"""Implement `--if-missing`, which lets a script repeat a command that creates something."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

import click
from click.core import ParameterSource
from sqlalchemy.orm import Session

from restante.accounts.tenants import get_tenant
from restante.errors import ValidationFailed
from restante.models.accounts import TenantStatus
from restante_server.cli.output import print_notice, print_result
from restante_server.cli.transactions import open_database

Existing = TypeVar("Existing")
New = TypeVar("New")


def get_or_create(
    find: Callable[[Session], Existing | None],
    create: Callable[[Session], New],
    *,
    if_missing: bool,
    compare: Callable[[Session, Existing], Mapping[str, bool]] = lambda *_: {},
) -> tuple[Existing | New, bool]:
    """Run `create`, unless `if_missing` is set and `find` returns something.

    Of several commands that run at the same time, exactly one creates the object. This needs a
    unique index on the name, or a lock that `find` takes. The command prints a warning if it
    creates the object in a suspended `--tenant`.

    `compare` says for each of the command's parameters whether an existing object matches it. A
    warning names those that do not match and that the user has passed.

    Returns:
        The object, and whether this call created it.
    """
    tenant = click.get_current_context().params.get("tenant")

    def work(session: Session) -> tuple[Existing | New, bool, str | None]:
        if if_missing and (existing := find(session)) is not None:
            return existing, False, _describe_differences(compare(session, existing))
        created = create(session)
        warning = None
        if tenant and get_tenant(session, str(tenant)).status is TenantStatus.SUSPENDED:
            warning = (
                f"the tenant {tenant!r} is suspended, so nothing in it works until you run "
                "`restante tenant resume`"
            )
        return created, True, warning

    with open_database() as database:
        try:
            found, is_new, warning = database.run(work)
        except ValidationFailed:
            if not if_missing:
                raise
            # Another command may have committed between `find` and the uniqueness check of `create`.
            found, is_new, warning = database.run(work)
    if warning:
        print_notice(f"Warning: {warning}.")
    return found, is_new


def _describe_differences(matches: Mapping[str, bool]) -> str | None:
    """Name the given options that do not match. Their values are left out, as one can be secret."""
    context, names = click.get_current_context(), []
    for option in context.command.params:
        name = str(option.name)
        is_given = context.get_parameter_source(name) is not ParameterSource.DEFAULT
        if is_given and not matches.get(name, True):
            negated = option.secondary_opts if context.params[name] is False else ()
            names.append((negated or option.opts)[0])
    if not names:
        return None
    return f"these options differ from what exists, and were not applied: {', '.join(names)}"


def describe_creation(noun: str, name: str, public_id: str, *, is_new: bool) -> str:
    """Return the line that says whether the object was created or already existed."""
    if is_new:
        return f"Created {noun} {name}: {public_id}"
    return f"{noun.capitalize()} {name} already exists and was not changed: {public_id}"


def print_creation(data: dict[str, Any], text: str, *, is_new: bool) -> None:
    """Print the result of a command. With `--if-missing`, its JSON has the field `created`."""
    if click.get_current_context().params.get("if_missing"):
        data = {**data, "created": is_new}
    print_result(data, text)
