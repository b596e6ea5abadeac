"""The class of all `restante` commands, and the options that several commands share.

Example:
    @source.command("delete", examples=["restante source delete --tenant acme src_…"])
    @tenant_option
    @click.argument("source_id")
    def delete(tenant: str, source_id: str) -> None:
        run_as_admin(tenant, delete_source, source_id)
        print_result({"source_id": source_id}, "Deleted the source.")
"""

from __future__ import annotations

import functools
import re
import signal
import sys
from collections.abc import Callable, Sequence
from typing import Any

import click
from sqlalchemy.exc import DBAPIError

from restante.accounts.grants import MAX_REASON_LENGTH
from restante.accounts.names import REASON_MESSAGE, REASON_PATTERN
from restante.errors import Overloaded, RestanteError, ValidationFailed
from restante.operations.owners import describe_owner
from restante.storage.failures import error_code
from restante_server.cli.output import JSON_KEY
from restante_server.cli.transactions import select_tenant
from restante_server.cli.usage import SuggestingGroup
from restante_server.config import SettingsError, warn_about_unknown_variables
from restante_server.escaping import escape_unprintable

MAX_PAGE_SIZE = 1000
_REJECTED_BY_GROUP = 3100
TENANT_HELP = "The tenant's ID or name. Optional while there is only one tenant."

Callback = Callable[..., None]
Decorator = Callable[[Callback], Callback]


class Command(click.Command):
    """A command that has a `--json` option, and that exits with code 1 after an expected error.

    Args:
        examples: Shell commands to show at the end of the help.
    """

    def __init__(self, name: str, *, examples: Sequence[str] = (), **options: Any) -> None:
        super().__init__(name, epilog=format_examples(*examples) if examples else None, **options)
        if all(parameter.name != "json" for parameter in self.params):
            json_option(self)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            names = [option.opts[0] for option in self.params if isinstance(option, click.Option)]
            ctx.fail(f"No such option {error.option_name!r}. The options are {', '.join(names)}.")

    def invoke(self, ctx: click.Context) -> Any:
        ctx.meta[JSON_KEY] = ctx.params.pop("json")
        # These three report unknown variables in their own format.
        if self.name not in ("serve", "maintain", "doctor"):
            warn_about_unknown_variables()
        try:
            return super().invoke(ctx)
        except SettingsError as error:
            message = "\n       ".join(error.errors)
        except ValidationFailed as error:
            field_errors = error.members.get("errors", [])
            problems = (f"{_name_parameter(f['pointer'])}: {f['detail']}" for f in field_errors)
            message = "; ".join(problems) or error.detail
        except RestanteError as error:
            message = escape_unprintable(_describe_error(error), keep="\n")
        except UnicodeEncodeError:
            message = "An argument or a variable is not valid UTF-8."
        except OSError as error:
            if error.filename is None:
                raise
            advice = describe_owner(error.filename) if isinstance(error, PermissionError) else ""
            message = f"Cannot use {error.filename}: {error.strerror}.{advice}"
        except DBAPIError as error:
            remedy = "Run `restante doctor` to check the database."
            message = f"The database returned an error: {error.orig}. {remedy}"
        raise click.ClickException(message)


class Group(SuggestingGroup):
    """A group whose `command` decorator creates a `Command`."""

    command_class = Command


def command(name: str | None = None, **options: Any) -> Callable[[Callback], Command]:
    """Create a `Command` for a group that another module defines."""
    return click.command(name, cls=Command, **options)


def _describe_error(error: RestanteError) -> str:
    """Return an error's text, with what an operator needs to know if the database has failed."""
    lines, cause = [error.detail], error.__cause__
    if isinstance(cause, DBAPIError):
        lines[0] += f" The database said: {cause.orig}"
    if error_code(cause) == _REJECTED_BY_GROUP:
        lines.append(
            "If this happens again, raise the group's group_replication_transaction_size_limit."
        )
    if isinstance(error, Overloaded):
        lines.append("The command did not finish. Any steps that it had completed remain.")
    return "\n".join(lines)


def _name_parameter(pointer: str) -> str:
    """Return the option or argument behind a JSON pointer: `--grant` for `/grants/0`."""
    field = pointer.removeprefix("/filter/").lstrip("/").partition("/")[0]
    for parameter in click.get_current_context().command.params:
        if parameter.name == field:
            is_argument = isinstance(parameter, click.Argument) and parameter.metavar
            return str(parameter.metavar).strip("[].") if is_argument else parameter.opts[0]
    return field


def format_examples(*commands: str) -> str:
    """Format shell commands as a help epilog that click does not rewrap."""
    heading = "Example:" if len(commands) == 1 else "Examples:"
    return "\n  ".join([f"\b\n{heading}", *(text.replace("\n", " \\\n    ") for text in commands)])


def _check_reason(_: click.Context, __: click.Parameter, text: str | None) -> str | None:
    """Validate a `--reason` option as the API validates a reason. This is a click callback."""
    if text is not None and len(text) > MAX_REASON_LENGTH:
        raise click.BadParameter(f"It must have at most {MAX_REASON_LENGTH} characters.")
    if text is not None and not re.fullmatch(REASON_PATTERN, text):
        raise click.BadParameter(f"It {REASON_MESSAGE}.")
    return text


def confirm_in_terminal(question: str, *, yes: bool) -> None:
    """Abort unless the user agrees. Do not ask after `--yes`, or without a terminal."""
    if not yes and sys.stdin.isatty():
        click.confirm(question, abort=True, err=True)


def confirm_destruction(question: str, *, yes: bool) -> None:
    """Fail unless the user agrees or has passed `--yes`. This also asks without a terminal."""
    try:
        if not yes:
            click.confirm(question, abort=True, err=True)
    except click.Abort:
        raise click.ClickException(
            "Nothing was changed. To continue, answer y or pass --yes."
        ) from None


def clean_up_when_stopped() -> None:
    """Make SIGTERM and SIGHUP act like Ctrl-C until the command ends, so that its cleanup runs."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # nohup ignores SIGHUP.
            previous = signal.signal(number, signal.default_int_handler)
            restore = functools.partial(signal.signal, number, previous)
            click.get_current_context().call_on_close(restore)


def select_given(options: dict[str, Any]) -> dict[str, Any]:
    """Return the options for which the user gave a value."""
    return {name: value for name, value in options.items() if value not in (None, ())}


def combine_options(*options: Decorator) -> Decorator:
    """Return a decorator that adds several options, in this order."""

    def decorate(callback: Callback) -> Callback:
        for option in reversed(options):
            callback = option(callback)
        return callback

    return decorate


def reason_option(text: str = "An explanation for the audit log.", **options: Any) -> Decorator:
    """Return a `--reason` option with this help text."""
    return click.option("--reason", metavar="TEXT", callback=_check_reason, help=text, **options)


def tenant_option(callback: Callback) -> Callback:
    """Add a `--tenant` option that defaults to the only tenant."""

    @click.option("--tenant", metavar="TENANT", help=TENANT_HELP)
    @functools.wraps(callback)
    def call_with_tenant(tenant: str | None, **options: Any) -> None:
        callback(tenant=select_tenant(tenant), **options)

    return call_with_tenant


json_option = click.option("--json", is_flag=True, help="Print the result as a JSON object.")
"""Every command gets this as its last option, unless the command places it elsewhere."""
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation in a terminal.")
if_missing_option = click.option(
    "--if-missing",
    is_flag=True,
    help="If it already exists, leave it unchanged, name the options that differ, print no secret "
    "and exit with status 0.",
)
pagination_options = combine_options(
    click.option(
        "--limit",
        type=click.IntRange(1, MAX_PAGE_SIZE),
        default=100,
        show_default=True,
        help="The maximum number of rows to print.",
    ),
    click.option(
        "--page-token",
        "token",
        metavar="TOKEN",
        help="Show the next page. Pass the token that was printed after the previous page.",
    ),
)
