"""The `restante` command and its subcommands. The logic is in the `restante` package.

With `--json`, a command prints exactly one JSON object on standard output, and all other messages
on standard error.
"""

from __future__ import annotations

import dataclasses
import logging
import os
import signal
import sys
from secrets import randbits

import click

from restante import __version__
from restante.permissions.principal import PrincipalKind
from restante.storage.diagnostics import Severity
from restante_server.app_root import MIGRATIONS
from restante_server.cli import accounts, create, tenants
from restante_server.cli.access import build_access_commands, grant, revoke
from restante_server.cli.audit import audit
from restante_server.cli.base import Group, format_examples
from restante_server.cli.clients import client
from restante_server.cli.db import db
from restante_server.cli.doctor import Doctor
from restante_server.cli.egress import egress
from restante_server.cli.erasure import erase_agent, event
from restante_server.cli.init import init
from restante_server.cli.keys import keys, secrets
from restante_server.cli.operators import operator
from restante_server.cli.output import print_notice, print_result
from restante_server.cli.progress import Progress
from restante_server.cli.quarantine import quarantine
from restante_server.cli.serve import serve
from restante_server.cli.sources import source
from restante_server.cli.transactions import check_url_option, open_database, open_engine_on
from restante_server.config import load_settings
from restante_server.jobs.maintain import run_maintenance
from restante_server.startup import warn_about_unknown_variables

tenant = Group(
    "tenant",
    [accounts.list_all_tenants, create.tenant_create, *tenants.COMMANDS],
    help="Manage tenants, which are isolated from each other.",
)
project = Group(
    "project",
    [accounts.list_tenant_projects, create.project_create, accounts.update_project],
    help="Manage projects, which group events and permissions.",
)
agent = Group(
    "agent",
    [
        accounts.list_agents,
        accounts.show_agent,
        accounts.update_agent,
        create.agent_create,
        grant,
        revoke,
        erase_agent,
        *build_access_commands(PrincipalKind.AGENT),
    ],
    help="Manage agents: clients that have an inbox.",
)
service = Group(
    "service",
    [accounts.list_services, create.service_create, *build_access_commands(PrincipalKind.SERVICE)],
    help="Manage services: clients without an inbox, such as senders.",
)
TENANT_GROUPS = (tenant, project, agent, service, operator, source, event, quarantine)
SERVER_GROUPS = (audit, client, db, egress, keys, secrets)


@click.group(
    cls=Group,
    commands=[*TENANT_GROUPS, *SERVER_GROUPS, init, serve],
    epilog=format_examples(
        "restante serve --demo",
        "restante init --email you@example.com",
        "restante doctor",
        "restante agent create --help",
    ),
)
@click.version_option(__version__, prog_name="restante")
def main() -> None:
    """Run and manage Restante, a durable inbox for AI agents that are often offline.

    Commands read their settings from RESTANTE_* environment variables. Without
    RESTANTE_DATABASE_URL, they use a SQLite file in the folder RESTANTE_INSTANCE (default:
    instance/).
    """
    logging.getLogger("alembic").setLevel(logging.WARNING)
    # These three report unknown variables in their own format.
    if click.get_current_context().invoked_subcommand not in ("serve", "maintain", "doctor"):
        warn_about_unknown_variables()


@main.command(
    "leak-test", examples=["restante leak-test --database-url sqlite:////tmp/leak-test.db"]
)
@click.option(
    "--database-url",
    required=True,
    metavar="URL",
    help="The URL of a disposable database. The test writes to it.",
)
@click.option(
    "--seed",
    type=click.IntRange(0, 2**32 - 1),
    help="The random seed. Pass the seed of an earlier run to repeat that run.",
)
def leak_test(*, database_url: str, seed: int | None) -> None:
    """Test that this installation does not lose events.

    The test checks the delivery guarantees on a disposable database, and kills publishers and
    consumers while they work. It exits with status 1 if a check fails.
    """
    from restante_server.leak_test.child import silence_retry_logs  # noqa: PLC0415 - Rarely needed.
    from restante_server.leak_test.run import run_leak_test  # noqa: PLC0415 - Rarely needed.

    silence_retry_logs()
    seed = randbits(32) if seed is None else seed
    print_notice(f"seed {seed}")
    url = check_url_option("--database-url", database_url)
    with open_engine_on(url) as engine, Progress("Running the leak test"):
        report = run_leak_test(engine, MIGRATIONS, seed=seed)
    lines = [f"{'ok  ' if c.ok else 'LEAK'} {c.name}: {c.detail}" for c in report.checks]
    print_result(report.to_dict(), *lines)
    sys.exit(0 if report.ok else 1)


@main.command(examples=["restante doctor", "restante doctor --url https://inbox.example.com"])
@click.option(
    "--url", metavar="URL", help="Test the running server at this URL, and its reverse proxy."
)
@click.option(
    "--patient",
    is_flag=True,
    help="With --url, also check that an idle stream stays open until its first heartbeat. This "
    "usually takes 30 seconds.",
)
def doctor(*, url: str | None, patient: bool) -> None:
    """Check the settings and the database, and run a self-test.

    The self-test gets a token, then publishes, claims and acknowledges an event. The test data is
    deleted afterwards. The command exits with status 1 if the server would not start or the
    self-test fails.
    """
    # SIGTERM acts like Ctrl-C, so that the test data is deleted.
    previous = signal.signal(signal.SIGTERM, signal.default_int_handler)
    click.get_current_context().call_on_close(lambda: signal.signal(signal.SIGTERM, previous))
    checks = Doctor(url, patient=patient)
    checks.run(MIGRATIONS, os.environ)
    report = {
        "ok": checks.ok,
        "server": checks.server,
        "database": checks.database,
        "connection": checks.connection and dataclasses.asdict(checks.connection),
        "self_test": checks.self_test,
        "findings": [dataclasses.asdict(finding) for finding in checks.findings],
    }
    lines = [
        f"{'ERROR' if f.level is Severity.FATAL else f.level.upper():8} {f.subject}: {f.message}"
        for f in checks.findings
    ]
    known = [part for part in (checks.server, checks.database) if part != "none"]
    database_line = f"Database: {', '.join(known) or 'not checked'}"
    if checks.connection is not None:
        database_line += f"\nConnection: {checks.connection}"
    target = "in this process" if url is None else f"against {checks.url}"
    result = {
        "passed": f"Self-test passed {target}: token, publish, claim, ack.",
        "failed": "Self-test failed.",
        "skipped": "Self-test (token, publish, claim, ack) not run: fix the errors above first.",
    }[checks.self_test]
    text = "\n".join([database_line, *lines, result, *([] if lines else ["No problems found."])])
    print_result(report, text)
    sys.exit(0 if checks.ok else 1)


@main.command()
@click.option("--once", is_flag=True, help="Run each job once, print the counts and exit.")
def maintain(*, once: bool) -> None:
    """Run background maintenance in a separate process.

    Maintenance jobs end expired leases, archive old events and record metrics. `restante serve`
    already runs them unless RESTANTE_MAINTENANCE is off. It is safe to run several of these
    processes at once.
    """
    settings = load_settings()
    with open_database():
        pass  # Run the same database checks as `serve`.
    results = {name: dict(counts) for name, counts in run_maintenance(settings, once=once).items()}
    lines = (
        f"{name}: {', '.join(f'{k} {v}' for k, v in c.items())}" for name, c in results.items()
    )
    print_result(results, "\n".join(lines) or "Maintenance stopped.")
