"""The `outbox` commands. They import SQLAlchemy only when they run, because it is optional."""

# ruff: noqa: PLC0415

from __future__ import annotations

import logging
import math
import os
import secrets
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from functools import wraps
from importlib.util import find_spec
from itertools import chain
from threading import Event, Timer
from typing import TYPE_CHECKING, Any

import click

from restante_agent._internal.logs import log, log_to_stderr, print_text
from restante_agent._json import format_timestamp
from restante_agent.cli.options import (
    Connection,
    env_option,
    json_option,
    option_with_default,
    pass_connection,
    publish_project_option,
)
from restante_agent.cli.output import exit_with_error, print_fields, print_json, print_table
from restante_agent.cli.usage import SuggestingGroup
from restante_agent.errors import ConfigurationError, RestanteError
from restante_agent.outbox.schema import INSTALL_HINT, MAX_ATTEMPTS, build_ddl, get_dialect

if TYPE_CHECKING:
    from restante_agent.outbox.database import Database


STOP_SECONDS = 5.0
KEY_LIFETIME_DAYS = 30.0
"""Every server keeps an idempotency key for at least this long."""
_METRIC_HELP = {
    "unsent": ("unsent_rows", "Committed rows that have not been published."),
    "unsent_inbox_full": ("unsent_inbox_full_rows", "Unsent rows that a full inbox holds up."),
    "poison": ("poison_rows", "Poison rows that have been neither replayed nor dismissed."),
    "oldest_unsent_seconds": ("oldest_unsent_seconds", "Age of the oldest unsent row."),
}
_POISON_HINT = (
    "List the errors with `restante-agent outbox failed`. Fix their cause (for example, grant a "
    "missing scope), and then run `restante-agent outbox replay`. If a row can never be sent, run "
    "`restante-agent outbox dismiss --key KEY`."
)

database_option = env_option(
    "--database-url",
    envvar="RESTANTE_OUTBOX_DATABASE_URL",
    required=True,
    help="URL of your application's database: postgresql://, mysql://, mariadb:// or sqlite:///.",
)


def pass_database_url(command: Callable[..., None]) -> Callable[..., None]:
    """Add --database-url and --json to a command that needs no server, and report its errors."""

    def wrapper(**options: Any) -> None:
        try:
            command(**options)
        except RestanteError as error:
            exit_with_error(error, as_json=options["as_json"])

    return database_option(json_option(wraps(command)(wrapper)))


class _Range(click.FloatRange):
    """A range that also rejects NaN."""

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        number = float(super().convert(value, param, ctx))
        if math.isnan(number):
            self.fail("nan is not a number.", param, ctx)
        return number


@click.group(cls=SuggestingGroup)
def outbox() -> None:
    """Publish events from your application's database transactions (transactional outbox).

    Create the tables with `init`. Your application then inserts rows into restante_outbox, and
    `relay` publishes them.
    """


@outbox.command()
@pass_database_url
@click.option(
    "--print", "print_only", is_flag=True, help="Print the SQL for a migration. Do not connect."
)
def init(*, database_url: str, as_json: bool, print_only: bool) -> None:
    """Create or upgrade restante_outbox and restante_outbox_poison."""
    if print_only:
        statements = list(chain(*build_ddl(get_dialect(database_url)).values()))
        if as_json:
            print_json({"statements": statements})
        else:
            print(*statements, sep=";\n", end=";\n")
        return
    with _open_database(database_url) as database:
        from restante_agent.outbox.schema_check import check_schema, require_passed

        created, added = database.create_tables(), database.add_columns()
        require_passed(check_schema(database))
    if as_json:
        print_json({"created": created, **({"added_columns": added} if added else {})})
        return
    if created:
        print_text(f"Created {' and '.join(created)} in {database.name}.")
    if added:
        print_text(f"Added {' and '.join(added)} to {database.outbox} in {database.name}.")
    if not created and not added:
        print_text(f"The outbox tables already exist in {database.name}.")


@outbox.command()
@pass_connection
@database_option
@click.option(
    "--leak-test",
    is_flag=True,
    help="Also run writers and crashing relays on scratch tables, and count their events.",
)
@click.option(
    "--to",
    "recipient",
    metavar="AGENT",
    help="Agent that receives the leak test's events, about 70. Use one that is not listening.",
)
@publish_project_option
@click.option("--seed", type=int, help="Repeat the random choices of an earlier leak test.")
def check(
    connection: Connection,
    *,
    database_url: str,
    leak_test: bool,
    recipient: str | None,
    project: str | None,
    seed: int | None,
) -> None:
    """Check the outbox's tables, and exit with 1 if a check fails.

    Only the leak test needs Restante credentials. It leaves the rows of your outbox alone.
    """
    if leak_test and not recipient:
        raise click.UsageError("--leak-test needs --to AGENT, which receives the test's events.")
    if not leak_test and (recipient or seed is not None):
        raise click.UsageError("--to and --seed need --leak-test.")
    with _open_database(database_url) as database:
        from restante_agent.outbox.leak_test import run_leak_test
        from restante_agent.outbox.schema_check import Check, check_schema

        checks = check_schema(database)
    if recipient and any(item.problems for item in checks):
        checks.append(Check("Leak test", ["It did not run. Correct the tables first."]))
    elif recipient:
        seed = secrets.randbelow(10**6) if seed is None else seed
        print_text(f"Running the leak test with --seed {seed}.", stderr=connection.as_json)
        stop = Event()
        with connection.open_client() as client, _handle_signals(lambda *_: stop.set()):
            checks += run_leak_test(client, database_url, recipient, project, seed, stop=stop)
    if connection.as_json:
        items = [{**item._asdict(), "passed": not item.problems} for item in checks]
        print_json({"checks": items, "seed": seed})
    else:
        for name, problems in checks:
            print_text(f"{'FAIL' if problems else 'PASS'}  {name}")
            for problem in problems:
                print_text(f"      {problem}")
    if any(item.problems for item in checks):
        sys.exit(1)


@outbox.command()
@pass_connection
@database_option
@click.option("--until-empty", is_flag=True, help="Exit when no unsent row is left.")
@click.option(
    "--timeout",
    type=_Range(0.01, 86400),
    metavar="SECONDS",
    help="With --until-empty, give up after this time and exit with 1. Default: no limit.",
)
@option_with_default(
    "--poll-interval",
    "poll_seconds",
    type=_Range(0.01, 3600),
    default=0.2,
    metavar="SECONDS",
    help="How often an idle relay looks for new rows.",
)
@option_with_default(
    "--retention-days",
    type=_Range(0, 3650),
    default=7.0,
    metavar="DAYS",
    help="How long sent rows are kept.",
)
@option_with_default(
    "--max-attempts",
    type=click.IntRange(1, 100),
    default=MAX_ATTEMPTS,
    help="How often a row may fail because of its content before it becomes a poison row.",
)
def relay(
    connection: Connection,
    *,
    database_url: str,
    until_empty: bool,
    timeout: float | None,
    retention_days: float,
    **options: Any,
) -> None:
    """Publish the outbox's rows, and mark them as sent.

    Rows that Restante refuses move to restante_outbox_poison, and so do rows that keep failing
    because of their content. Outages use no attempts. A wrong database URL, privilege or table
    makes the relay exit with 2. You can run several relays, all with the same client ID. SIGTERM or
    Ctrl-C stops the relay after its current request.
    """
    if timeout is not None and not until_empty:
        raise click.UsageError("--timeout needs --until-empty.")
    log_to_stderr(logging.INFO)
    with _open_database(database_url) as database, connection.open_client() as client:
        from restante_agent.outbox.relay import Relay

        worker = Relay(client, database, retention_seconds=retention_days * 86400, **options)
        with _stop_on_signal(worker.stop), _stop_after(timeout, worker.stop) as timed_out:
            worker.run(until_empty=until_empty)
    sent, poison = worker.totals["sent"], worker.totals["poison"]
    hint = f" {_POISON_HINT}" if poison else ""
    log.info("Stopped. Rows sent: %d. New poison rows: %d.%s", sent, poison, hint)
    if connection.as_json:
        print_json({"sent": sent, "poison": poison})
    if timed_out.is_set():
        sys.exit(1)


@outbox.command()
@pass_database_url
@click.option(
    "--all", "include_resolved", is_flag=True, help="Include replayed and dismissed rows."
)
def failed(*, database_url: str, as_json: bool, include_resolved: bool) -> None:
    """List the rows that could not be published (poison rows)."""
    with _open_database(database_url) as database:
        from restante_agent.outbox.poison import list_poison

        database.require_tables()
        rows = list_poison(database, include_resolved=include_resolved)
    items = [{name: _to_json(value) for name, value in row._asdict().items()} for row in rows]
    if as_json:
        print_json(items)
    elif items:
        columns = ["idempotency_key", "failed_at", "status", "error"]
        columns += ["replayed_at", "dismissed_at"] if include_resolved else []
        print_table(columns, ([item[name] for name in columns] for item in items))
    else:
        print_text("There are no poison rows.", stderr=True)


@outbox.command()
@pass_database_url
@click.option(
    "--key",
    "keys",
    multiple=True,
    help="Replay only the row with this idempotency key. Can be repeated. Default: all rows.",
)
@click.option(
    "--to",
    "recipients",
    multiple=True,
    help="Replace the recipients of the rows that --key names. Can be repeated.",
)
def replay(
    *, database_url: str, as_json: bool, keys: tuple[str, ...], recipients: tuple[str, ...]
) -> None:
    """Queue poison rows again, with their original keys. A relay then publishes them."""
    if recipients and not keys:
        raise click.UsageError("--to needs --key, so that no other row changes its recipients.")
    result: dict[str, list[str]] = {"replayed": [], "already_in_outbox": []}
    with _open_database(database_url) as database:
        from restante_agent.outbox import poison

        database.require_tables()
        for key, is_queued in poison.replay(database, keys, recipients=recipients):
            result["replayed" if is_queued else "already_in_outbox"].append(key)
    if as_json:
        print_json(result)
        return
    for key in result["already_in_outbox"]:
        print_text(f"Skipped {key!r}, because the outbox has a newer row with this key.")
    print_text(f"Rows queued again: {len(result['replayed'])}.")


@outbox.command()
@pass_database_url
@click.option(
    "--key",
    "keys",
    multiple=True,
    required=True,
    help="Dismiss the row with this idempotency key. Can be repeated.",
)
def dismiss(*, database_url: str, as_json: bool, keys: tuple[str, ...]) -> None:
    """Give up on poison rows that can never be sent.

    `status` no longer counts the rows, but they stay in restante_outbox_poison. `replay --key` can
    still queue them.
    """
    with _open_database(database_url) as database:
        from restante_agent.outbox import poison

        database.require_tables()
        dismissed = poison.dismiss(database, keys)
    if as_json:
        print_json({"dismissed": dismissed})
    else:
        print_text(f"Rows dismissed: {len(dismissed)}.")


@outbox.command()
@pass_database_url
@option_with_default(
    "--days",
    type=_Range(0, KEY_LIFETIME_DAYS),
    default=KEY_LIFETIME_DAYS,
    metavar="DAYS",
    help="Resend only the rows that were sent within this many days.",
)
def resend(*, database_url: str, as_json: bool, days: float) -> None:
    """Queue sent rows again, after Restante was restored from a backup.

    Keep every relay stopped from before the restore until this command has finished, or new events
    overtake the lost ones. A relay with the same client ID then publishes the events that were
    lost. The others are not duplicated, because each row keeps its idempotency key.
    """
    with _open_database(database_url) as database:
        from restante_agent.outbox.queues import Queues

        database.require_tables()
        count = Queues(database).requeue_sent(days * 86400)
    if as_json:
        print_json({"queued": count})
    else:
        print_text(f"Rows queued again: {count}.")


@outbox.command()
@pass_database_url
@click.option("--prometheus", is_flag=True, help="Print metrics in the Prometheus text format.")
@click.option(
    "--max-age",
    type=_Range(min=0),
    metavar="SECONDS",
    help="Health check: exit with 1 if an unsent row is older than this, or there is a poison row.",
)
def status(*, database_url: str, as_json: bool, prometheus: bool, max_age: float | None) -> None:
    """Count the unsent and poison rows, and show the backlog's age.

    unsent_inbox_full is the part of the unsent rows that a full inbox holds up. Poison rows count
    until you replay or dismiss them.
    """
    if as_json and prometheus:
        raise click.UsageError("Pass either --json or --prometheus, but not both.")
    with _open_database(database_url) as database:
        from restante_agent.outbox.queues import Queues

        database.require_tables()
        current = Queues(database).fetch_status()
    if as_json:
        print_json(current._asdict())
    elif prometheus:
        for field, value in current._asdict().items():
            suffix, description = _METRIC_HELP[field]
            name = f"restante_outbox_{suffix}"
            print(f"# HELP {name} {description}\n# TYPE {name} gauge\n{name} {value}")
    else:
        print_fields(current._asdict())
    if max_age is None:
        return
    if is_late := current.oldest_unsent_seconds > max_age:
        print_text(
            f"The oldest unsent row is older than {max_age:g} seconds. Check that a relay is "
            "running, and read its log.",
            stderr=True,
        )
    if current.poison:
        print_text(f"Poison rows: {current.poison}. {_POISON_HINT}", stderr=True)
    if is_late or current.poison:
        sys.exit(1)


def _open_database(url: str) -> Database:
    if find_spec("sqlalchemy") is None:
        raise ConfigurationError(f"This command needs the outbox extra. {INSTALL_HINT}")
    from restante_agent.outbox.database import Database

    return Database(url)


@contextmanager
def _stop_on_signal(stop: Callable[[], None]) -> Iterator[None]:
    """Call `stop` on SIGTERM or SIGINT. Exit after a second signal, or after `STOP_SECONDS`."""
    # An abrupt exit loses nothing: the next relay repeats the request with the same keys.
    deadline = Timer(STOP_SECONDS, os._exit, (0,))

    def handle(*_: object) -> None:
        if deadline.is_alive():
            os._exit(0)
        deadline.start()
        stop()

    try:
        with _handle_signals(handle):
            yield
    finally:
        deadline.cancel()


@contextmanager
def _handle_signals(handle: Callable[..., object]) -> Iterator[None]:
    previous = {number: signal.signal(number, handle) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


@contextmanager
def _stop_after(seconds: float | None, stop: Callable[[], None]) -> Iterator[Event]:
    """Call `stop` and set the yielded event after `seconds`. Exit with 1 `STOP_SECONDS` later."""
    timed_out = Event()

    def give_up() -> None:
        timed_out.set()
        log.error("Timed out after %g s. The unsent rows stay in the outbox.", seconds)
        stop()

    timers = []
    if seconds is not None:
        timers = [Timer(seconds, give_up), Timer(seconds + STOP_SECONDS, os._exit, (1,))]
    for timer in timers:
        timer.start()
    try:
        yield timed_out
    finally:
        for timer in timers:
            timer.cancel()


def _to_json(value: object) -> object:
    return format_timestamp(value) if isinstance(value, datetime) else value
