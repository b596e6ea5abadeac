"""Print the result of a command on standard output, and everything else on standard error."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

import click

from restante.accounts.redaction import MARK, TOKEN
from restante.storage.clock import format_timestamp
from restante.storage.pagination import Page
from restante_server.escaping import escape_unprintable, make_readable

JSON_KEY = "restante.as_json"
"""The key in click's `Context.meta` that holds the value of `--json`."""
_REDACTED_VALUE = re.compile(f"{MARK}([^{MARK}]*){MARK}")


def wants_json() -> bool:
    """Return whether the running command was given `--json`."""
    return bool(click.get_current_context().meta[JSON_KEY])


def format_result(data: dict[str, Any], text: str) -> str:
    """Return `data` as JSON if the command was given `--json`, and `text` otherwise."""
    return format_json(data) if wants_json() else escape_unprintable(text, keep="\n")


def format_json(value: object) -> str:
    """Return one line of JSON in which only control and hidden characters are escapes."""
    return escape_unprintable(json.dumps(value, ensure_ascii=False))


def format_stored_json(stored: bytes | None) -> str:
    """Return stored JSON as one line that is safe to print, with redacted values named."""
    text = "null" if stored is None else stored.decode(errors="replace")
    text = _REDACTED_VALUE.sub(lambda match: json.dumps(f"[redacted: {match[1]}]"), text)
    text = TOKEN.sub(lambda token: make_readable(token[0]), text)
    text = re.sub(r"[\t\n\r]+", " ", text)  # In JSON, these occur only between tokens.
    return escape_unprintable(text)


def format_json_with(fields: Mapping[str, Any], stored: Mapping[str, bytes | None]) -> str:
    """Return a JSON object that ends with `stored` values. Parsing those would round their numbers."""
    spliced = "".join(f', "{name}": {format_stored_json(text)}' for name, text in stored.items())
    return f"{format_json(fields)[:-1]}{spliced}}}"


def print_result(data: dict[str, Any], *lines: str) -> None:
    """Print `data` as JSON if the command was given `--json`, and `lines` otherwise."""
    click.echo(format_result(data, "\n".join(lines)))


def print_notice(text: str) -> None:
    """Print a warning or a hint on standard error."""
    click.echo(text, err=True)


def print_page(name: str, page: Page[dict[str, Any]], columns: Sequence[str]) -> None:
    """Print a page as JSON, or as a table with the next page's token on standard error."""
    text = "\n".join(_format_table(page.items, columns, {})) if page.items else f"No {name}."
    print_result({name: page.items, "next_page_token": page.next_token}, text)
    if page.next_token is not None and not wants_json():
        print_notice(f"For the next page, repeat the command with --page-token {page.next_token}")


def print_stream(
    name: str, pages: Iterable[Sequence[dict[str, Any]]], columns: Sequence[str]
) -> None:
    """Print all pages as `print_page` prints one, but hold only one of them in memory."""
    widths: dict[str, int] = {}
    has_started = False
    for rows in filter(None, pages):
        if wants_json():
            start = ", " if has_started else f'{{"{name}": ['
            click.echo(start + ", ".join(map(format_json, rows)), nl=False)
        else:
            click.echo("\n".join(_format_table(rows, columns, widths)[int(has_started) :]))
        has_started = True
    if not has_started:
        print_page(name, Page([]), columns)
    elif wants_json():
        click.echo('], "next_page_token": null}')


def _format_table(
    rows: Sequence[dict[str, Any]], columns: Sequence[str], widths: dict[str, int]
) -> list[str]:
    """Return the header and the rows. This raises the `widths` of the columns as far as needed."""
    cells = [columns, *([format_cell(row[column]) for column in columns] for row in rows)]
    for column in zip(*cells, strict=True):
        widths[column[0]] = max(widths.get(column[0], 0), *map(len, column))
    return ["  ".join(map(str.ljust, line, widths.values())).rstrip() for line in cells]


def format_cell(value: object) -> str:
    """Format a value for a table, with a dash if it is empty."""
    text = " ".join(value) if isinstance(value, list) else "" if value is None else str(value)
    return escape_unprintable(text or "-")


def build_client_variables(url: str, client_id: str, secret: str) -> dict[str, str]:
    """Return the environment variables that the SDKs, `restante-agent` and the relay read."""
    return {"RESTANTE_URL": url, "RESTANTE_CLIENT_ID": client_id, "RESTANTE_CLIENT_SECRET": secret}


def format_exports(variables: dict[str, str]) -> str:
    """Format environment variables as lines that a shell can source."""
    return "\n".join(f"export {name}={shlex.quote(text)}" for name, text in variables.items())


def serialize_fields(record: object, *names: str) -> dict[str, Any]:
    """Return the named attributes as JSON values. Times become text, and tuples become lists."""
    return {name: serialize_value(getattr(record, name)) for name in names}


def serialize_value(value: object) -> Any:
    """Return a value as JSON can hold it."""
    if isinstance(value, dict):
        return {name: serialize_value(each) for name, each in value.items()}
    if isinstance(value, datetime):
        return format_timestamp(value)
    return list(value) if isinstance(value, tuple) else value
