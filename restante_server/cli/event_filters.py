"""Declare the engine's event filters as the options of a command."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import click
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.inbox.reading.event_filter import EventFilter, FilterSet, parse_filter
from restante_server.cli.base import Callback, combine_options


def filter_options(allowed: FilterSet) -> Callable[[Callback], Callback]:
    """Return a decorator that adds an option for each filter."""
    options = [
        click.option(
            f"--{name.replace('_', '-')}",
            metavar="VALUE",
            multiple=True,
            callback=_reject_repeats,
            help=description,
        )
        for name, description in allowed.descriptions.items()
    ]
    return combine_options(*options)


def _reject_repeats(
    _context: click.Context, _option: click.Parameter, values: Sequence[str]
) -> str | None:
    """Return a filter's only value. Click would silently keep the last of several."""
    if len(values) > 1:
        raise click.BadParameter("Give this filter once. Run the command again for each value.")
    return values[0] if values else None


def read_filter(
    session: Session, admin: AdminCaller, allowed: FilterSet, options: Mapping[str, str | None]
) -> EventFilter:
    """Parse the filter options that were passed, or raise InvalidFilter."""
    values = {name: text for name, text in options.items() if text is not None}
    return parse_filter(session, admin.tenant_id, allowed, values)
