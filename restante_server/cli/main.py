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
from sqlalchemy.orm import Session

from restante import __version__
from restante.accounts.agents import create_agent
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant, find_tenant
from restante.audit.verify import VerificationProgress, verify_batch
from restante.storage.diagnostics import Severity
from restante.storage.ids import Prefix, encode_id
from restante_server.app_root import MIGRATIONS
from restante_server.cli.accounts import (
    list_agents,
    list_all_tenants,
    list_services,
    list_tenant_projects,
)
from restante_server.cli.base import (
    command_audit_context,
    format_result,
    handle_errors,
    json_option,
    open_database,
    open_engine_on,
    print_result,
    tenant_option,
)
from restante_server.cli.db import db
from restante_server.cli.doctor import Doctor
from restante_server.cli.egress import egress
from restante_server.cli.keys import keys, secrets
from restante_server.cli.operators import operator
from restante_server.cli.serve import start_server
from restante_server.config import load_settings
from restante_server.jobs.maintain import run_maintenance

GRANT_HELP = (
    "agent:<project or *>:<action>, where the action is read, claim, publish, memory, callback or "
    "peer_memory. Repeatable. Changed at /api/v1/admin."
)
SCOPE_HELP = "tenant:events:publish or agent:<project or *>:publish; repeatable. Not changed later."


@click.group()
@click.version_option(__version__, prog_name="restante")
def main() -> None:
    """Run and manage Restante, a durable inbox for agents that are not always online."""
    logging.getLogger("alembic").setLevel(logging.WARNING)


main.add_command(db)
main.add_command(egress)
main.add_command(operator)
main.add_command(keys)
main.add_command(secrets)


@main.group()
def tenant() -> None:
    """Manage tenants. Each tenant is isolated from the others."""


tenant.add_command(list_all_tenants)


@tenant.command("create")
@click.argument("name")
@click.option("--unsigned-ok", is_flag=True, help="Its agents need not sign.")
@json_option
@handle_errors
def tenant_create(name: str, *, unsigned_ok: bool, as_json: bool) -> None:
    """Create a tenant."""
    with open_database() as database:
        created = database.run(
            lambda s: create_tenant(
                s, name, require_signatures=not unsigned_ok, audit=command_audit_context()
            )
        )
    tenant_id = encode_id(Prefix.TENANT, created.id)
    print_result({"tenant_id": tenant_id}, f"Tenant {name}: {tenant_id}", as_json=as_json)


@main.group()
def project() -> None:
    """Manage projects, which group events and limit what a scope grants."""


project.add_command(list_tenant_projects)


@project.command("create")
@tenant_option
@click.argument("slug")
@json_option
@handle_errors
def project_create(tenant: str, slug: str, *, as_json: bool) -> None:
    """Create a project of a tenant."""
    with open_database() as database:
        created = database.run(
            lambda s: create_project(
                s, find_tenant(s, tenant).id, slug, audit=command_audit_context()
            )
        )
    project_id = encode_id(Prefix.PROJECT, created.id)
    print_result({"project_id": project_id}, f"Project {slug}: {project_id}", as_json=as_json)


@main.group()
def agent() -> None:
    """Manage agents: clients that have an inbox."""


agent.add_command(list_agents)


@agent.command("create")
@tenant_option
@click.option("--name", required=True)
@click.option("--grant", "grants", multiple=True, metavar="SCOPE", help=GRANT_HELP)
@click.option("--capability", "capabilities", multiple=True, metavar="C")
@json_option
@handle_errors
def agent_create(
    tenant: str, name: str, *, grants: tuple[str, ...], capabilities: tuple[str, ...], as_json: bool
) -> None:
    """Create an agent. Its client_secret is shown only once."""

    def work(session: Session) -> Any:
        owner = find_tenant(session, tenant)
        return create_agent(
            session,
            owner.id,
            name=name,
            grants=grants,
            capabilities=capabilities,
            audit=command_audit_context(),
        )

    with open_database() as database:
        created = database.run(work)
    _print_credentials(
        "agent", encode_id(Prefix.AGENT, created.id), created.client_secret, as_json=as_json
    )
    if not grants:
        click.echo("It has no grants: it can do nothing.", err=True)


@main.group()
def service() -> None:
    """Manage services: clients that have no inbox."""


service.add_command(list_services)


@service.command("create")
@tenant_option
@click.option("--name", required=True)
@click.option("--scope", "scopes", multiple=True, required=True, metavar="SCOPE", help=SCOPE_HELP)
@json_option
@handle_errors
def service_create(tenant: str, name: str, *, scopes: tuple[str, ...], as_json: bool) -> None:
    """Create a service. Its client_secret is shown only once."""
    with open_database() as database:
        created = database.run(
            lambda s: create_service(
                s,
                find_tenant(s, tenant).id,
                name=name,
                scopes=scopes,
                audit=command_audit_context(),
            )
        )
    _print_credentials(
        "service", encode_id(Prefix.SERVICE, created.id), created.client_secret, as_json=as_json
    )


def _print_credentials(kind: str, public_id: str, secret: str, *, as_json: bool) -> None:
    print_result(
        {f"{kind}_id": public_id, "client_id": public_id, "client_secret": secret},
        f"{kind + '_id:':<15}{public_id}\nclient_id:     {public_id}\nclient_secret: {secret}\n"
        "(The secret is not shown again.)",
        as_json=as_json,
    )


@main.group()
def audit() -> None:
    """Check the audit log, which records who did what in hash chains."""


@audit.command("verify")
@json_option
@click.pass_context
@handle_errors
def audit_verify(context: click.Context, *, as_json: bool) -> None:
    """Verify the audit log. Exits with 1 at the first missing, changed or misplaced entry."""
    progress = VerificationProgress()
    with open_database() as database:
        while not progress.finished:
            progress = database.run(functools.partial(verify_batch, progress=progress))
    result: dict[str, Any] = {"chains": progress.chains, "entries": progress.entries}
    text = f"{progress.entries} entries in {progress.chains} chains are what was written."
    if (broken := progress.broken) is not None:
        result["broken"] = broken.to_dict()
        text = f"Entry {broken.number} of {broken.tenant_id or 'the platform'}: {broken.problem}."
    print_result({"ok": broken is None, **result}, text, as_json=as_json)
    context.exit(0 if broken is None else 1)


@main.command("leak-test")
@click.option("--database-url", required=True, metavar="U", help="One that nobody needs.")
@click.option("--seed", type=click.IntRange(0, 2**32 - 1), help="To try the same again.")
@json_option
@click.pass_context
@handle_errors
def leak_test(
    context: click.Context, *, database_url: str, seed: int | None, as_json: bool
) -> None:
    """Test on a disposable database whether this build loses events. Exits with 1 if it does."""
    from restante_server.leak_test.child import silence_retry_logs  # noqa: PLC0415 - Rarely needed.
    from restante_server.leak_test.run import run_leak_test  # noqa: PLC0415 - Rarely needed.

    silence_retry_logs()
    seed = randbits(32) if seed is None else seed
    click.echo(f"seed {seed}", err=True)
    engine = open_engine_on(database_url, "--database-url")
    try:
        report = run_leak_test(engine, MIGRATIONS, seed=seed)
    finally:
        engine.dispose()
    lines = [f"{'ok ' if c.ok else 'LEAK'} {c.name}: {c.detail}" for c in report.checks]
    print_result(report.to_dict(), "\n".join(lines), as_json=as_json)
    context.exit(0 if report.ok else 1)


@main.command()
@click.option("--host", default="127.0.0.1", show_default=True)
@click.option("--port", default=8000, show_default=True, type=click.IntRange(1, 65535))
@click.option("--workers", type=click.IntRange(1, 256), help="Processes. [default: 2; SQLite: 1]")
@click.option("--demo", is_flag=True, help="Upgrade the database and make a demo tenant first.")
@json_option
@handle_errors
def serve(host: str, port: int, *, workers: int | None, demo: bool, as_json: bool) -> None:
    """Start the HTTP server. It also runs maintenance, unless RESTANTE_MAINTENANCE=off."""
    from restante_server.logs import configure_logging  # noqa: PLC0415 - Keeps other commands fast.

    configure_logging("text")
    start_server(
        host,
        port,
        workers=workers,
        demo=demo,
        migrations=MIGRATIONS,
        format_banner=functools.partial(format_result, as_json=as_json),
    )


@main.command()
@click.option("--url", metavar="U", help="Test the server at this URL, and its proxy.")
@click.option("--patient", is_flag=True, help="With --url: wait for a stream's first heartbeat.")
@json_option
@click.pass_context
def doctor(context: click.Context, *, url: str | None, patient: bool, as_json: bool) -> None:
    """Check the settings and database, then get a token, publish, claim and ack a test event.

    Exits with 1 if `serve` would not start or a step fails. The test data is deleted afterwards.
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
        "self_test": checks.self_test,
        "findings": [dataclasses.asdict(finding) for finding in checks.findings],
    }
    lines = [
        f"{'ERROR' if f.level is Severity.FATAL else f.level.upper():8} {f.subject}: {f.sentence}"
        for f in checks.findings
    ]
    known = [part for part in (checks.server, checks.database) if part != "none"]
    database_line = f"Database: {', '.join(known) or 'not checked'}"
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
@click.option("--once", is_flag=True, help="One pass of everything, then end.")
@json_option
@handle_errors
def maintain(*, once: bool, as_json: bool) -> None:
    """Run background maintenance: expire leases, apply retention and sample metrics.

    Any number of copies can run, next to any number of servers.
    """
    settings = load_settings()
    with open_database():
        pass  # Run the same database checks as `serve`.
    results = {name: dict(counts) for name, counts in run_maintenance(settings, once=once).items()}
    lines = (
        f"{name}: {', '.join(f'{k} {v}' for k, v in c.items())}" for name, c in results.items()
    )
    print_result(results, "\n".join(lines) or "Stopped.", as_json=as_json)
