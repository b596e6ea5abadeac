"""The `restante` command and its subcommands. The logic is in the `restante` package.

With `--json`, a command prints exactly one JSON object on standard output, and all other messages
on standard error.
"""

from __future__ import annotations

import dataclasses
import functools
import logging
import os
import signal
from secrets import randbits
from typing import Any

import click

from restante import __version__
from restante.audit.verify import VerificationProgress, verify_batch
from restante.permissions.principal import PrincipalKind
from restante.storage.diagnostics import Severity
from restante_server.app_root import MIGRATIONS
from restante_server.cli import tenants
from restante_server.cli.access import build_access_commands, grant, revoke
from restante_server.cli.accounts import (
    list_agents,
    list_all_tenants,
    list_services,
    list_tenant_projects,
    show_agent,
    update_agent,
    update_project,
)
from restante_server.cli.base import (
    format_examples,
    format_result,
    handle_errors,
    json_option,
    open_database,
    open_engine_on,
    print_result,
)
from restante_server.cli.clients import client
from restante_server.cli.create import agent_create, project_create, service_create, tenant_create
from restante_server.cli.db import db
from restante_server.cli.doctor import Doctor
from restante_server.cli.egress import egress
from restante_server.cli.erasure import erase_agent, event
from restante_server.cli.keys import keys, secrets
from restante_server.cli.operators import operator
from restante_server.cli.progress import Progress
from restante_server.cli.quarantine import quarantine
from restante_server.cli.quota import tenant_quota
from restante_server.cli.serve import start_server
from restante_server.cli.sources import source
from restante_server.config import load_settings
from restante_server.jobs.maintain import run_maintenance
from restante_server.startup import warn_about_unknown_variables


@click.group(
    epilog=format_examples(
        "restante serve --demo", "restante doctor", "restante agent create --help"
    )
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


main.add_command(client)
main.add_command(db)
main.add_command(egress)
main.add_command(event)
main.add_command(operator)
main.add_command(keys)
main.add_command(quarantine)
main.add_command(secrets)
main.add_command(source)


@main.group()
def tenant() -> None:
    """Manage tenants, which are isolated from each other."""


tenant.add_command(list_all_tenants)
for _command in tenants.COMMANDS:
    tenant.add_command(_command)
tenant.add_command(tenant_create)
tenant.add_command(tenant_quota)


@main.group()
def project() -> None:
    """Manage projects, which group events and permissions."""


project.add_command(list_tenant_projects)
project.add_command(project_create)
project.add_command(update_project)


@main.group()
def agent() -> None:
    """Manage agents: clients that have an inbox."""


agent.add_command(list_agents)
agent.add_command(show_agent)
agent.add_command(update_agent)
agent.add_command(agent_create)
agent.add_command(grant)
agent.add_command(revoke)
agent.add_command(erase_agent)
for command in build_access_commands(PrincipalKind.AGENT):
    agent.add_command(command)


@main.group()
def service() -> None:
    """Manage services: clients without an inbox, such as producers."""


service.add_command(list_services)
service.add_command(service_create)
for command in build_access_commands(PrincipalKind.SERVICE):
    service.add_command(command)


@main.group()
def audit() -> None:
    """Verify the audit log."""


@audit.command("verify")
@json_option
@click.pass_context
@handle_errors
def audit_verify(context: click.Context, *, as_json: bool) -> None:
    """Check that the audit log has not been tampered with.

    The command verifies the hash chain of each tenant. At the first missing, changed or misplaced
    entry, it prints that entry's number and exits with status 1.
    """
    progress = VerificationProgress()
    with open_database() as database, Progress("Verifying", unit="entries") as display:
        while not progress.finished:
            progress = database.run(functools.partial(verify_batch, progress=progress))
            display.update(progress.entries)
    result: dict[str, Any] = {"chains": progress.chains, "entries": progress.entries}
    text = (
        f"The audit log is intact. Verified {progress.entries} entries in {progress.chains} chains."
    )
    if (broken := progress.broken) is not None:
        result["broken"] = broken.to_dict()
        text = (
            f"The audit log of {broken.tenant_id or 'the platform'} is broken at entry "
            f"{broken.number}: {broken.problem}."
        )
    print_result({"ok": broken is None, **result}, text, as_json=as_json)
    context.exit(0 if broken is None else 1)


@main.command(
    "leak-test",
    epilog=format_examples("restante leak-test --database-url sqlite:////tmp/leak-test.db"),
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
@json_option
@click.pass_context
@handle_errors
def leak_test(
    context: click.Context, *, database_url: str, seed: int | None, as_json: bool
) -> None:
    """Test that this installation does not lose events.

    The test checks the delivery guarantees on a disposable database, and kills publishers and
    consumers while they work. It exits with status 1 if a check fails.
    """
    from restante_server.leak_test.child import silence_retry_logs  # noqa: PLC0415 - Rarely needed.
    from restante_server.leak_test.run import run_leak_test  # noqa: PLC0415 - Rarely needed.

    silence_retry_logs()
    seed = randbits(32) if seed is None else seed
    click.echo(f"seed {seed}", err=True)
    engine = open_engine_on(database_url, "--database-url")
    try:
        with Progress("Running the leak test"):
            report = run_leak_test(engine, MIGRATIONS, seed=seed)
    finally:
        engine.dispose()
    lines = [f"{'ok  ' if c.ok else 'LEAK'} {c.name}: {c.detail}" for c in report.checks]
    print_result(report.to_dict(), "\n".join(lines), as_json=as_json)
    context.exit(0 if report.ok else 1)


@main.command(
    epilog=format_examples(
        "restante serve --demo",
        "RESTANTE_PUBLIC_URL=https://inbox.example.com\nrestante serve --host 0.0.0.0",
    )
)
@click.option(
    "--host",
    default="127.0.0.1",
    show_default=True,
    metavar="HOST",
    help="The IP address to listen on. If it is not a loopback address, also set "
    "RESTANTE_PUBLIC_URL.",
)
@click.option(
    "--port",
    default=8000,
    show_default=True,
    type=click.IntRange(1, 65535),
    help="The port to listen on.",
)
@click.option(
    "--workers",
    type=click.IntRange(1, 256),
    help="The number of worker processes. The default is 2, or 1 with SQLite.",
)
@click.option(
    "--demo",
    is_flag=True,
    help="Create the tables and a demo tenant before starting (SQLite only).",
)
@json_option
@handle_errors
def serve(host: str, port: int, *, workers: int | None, demo: bool, as_json: bool) -> None:
    """Start the HTTP server.

    The server also runs background maintenance, unless RESTANTE_MAINTENANCE is off.
    """
    start_server(
        host,
        port,
        workers=workers,
        demo=demo,
        migrations=MIGRATIONS,
        format_banner=functools.partial(format_result, as_json=as_json),
    )


@main.command(
    epilog=format_examples("restante doctor", "restante doctor --url https://inbox.example.com")
)
@click.option(
    "--url", metavar="URL", help="Test the running server at this URL, and its reverse proxy."
)
@click.option(
    "--patient",
    is_flag=True,
    help="With --url, also check that an idle stream stays open until its first heartbeat. This "
    "usually takes 30 seconds.",
)
@json_option
@click.pass_context
def doctor(context: click.Context, *, url: str | None, patient: bool, as_json: bool) -> None:
    """Check the settings and the database, and run a self-test.

    The self-test gets a token, then publishes, claims and acknowledges an event. The test data is
    deleted afterwards. The command exits with status 1 if the server would not start or the
    self-test fails.
    """
    # SIGTERM acts like Ctrl-C, so that the test data is deleted.
    previous = signal.signal(signal.SIGTERM, signal.default_int_handler)
    context.call_on_close(lambda: signal.signal(signal.SIGTERM, previous))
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
    print_result(report, text, as_json=as_json)
    context.exit(0 if checks.ok else 1)


@main.command()
@click.option("--once", is_flag=True, help="Run each job once, print the counts and exit.")
@json_option
@handle_errors
def maintain(*, once: bool, as_json: bool) -> None:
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
    print_result(results, "\n".join(lines) or "Maintenance stopped.", as_json=as_json)
