"""Implement `restante serve`: run the startup checks, prepare the demo, and start gunicorn.

All three happen in one process, in which `__main__` has let gevent patch the standard library.
"""

from __future__ import annotations

import errno
import gc
import logging
import os
import re
import socket
import sys
import time
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click
from sqlalchemy import Engine
from sqlalchemy.exc import DBAPIError

from restante.errors import RestanteError
from restante.hosts import is_loopback
from restante.operations import epochs
from restante.operations.instance_dir import lock_for_serving, require_writable
from restante.storage import migrate as schema
from restante.storage.diagnostics import Severity, check_server
from restante.storage.engine import make_engine
from restante.storage.faults import has_free_space
from restante.storage.mysql.limits import load_connection_limit
from restante.storage.sqlite_space import release_free_pages
from restante.storage.transaction import Database
from restante_server import migrate
from restante_server.app_root import MIGRATIONS
from restante_server.cli.base import command
from restante_server.cli.demo import create_demo_link, format_demo_banner, make_demo
from restante_server.cli.output import format_result
from restante_server.cli.public_url import save_public_url
from restante_server.cli.transactions import (
    check_installed_key,
    prepare_for_serving,
    require_database,
)
from restante_server.config import Settings, SettingsError, load_settings
from restante_server.connection_budget import DEFAULT_WORKERS, PoolSizes
from restante_server.demo.ports import is_local_only, open_demo_ports
from restante_server.logs import configure_logging
from restante_server.run_dir import metrics_folder, run_folder
from restante_server.startup import check_environment

DEFAULT_PORT = 8000
PORT_WAIT_SECONDS = 5.0
"""How long to wait for the port. The workers of a killed server hold it for a moment."""
_PORT_POLL_SECONDS = 0.1
START_BYTES = 128 * 1024
"""The disk space that a server needs to start on SQLite: for its log, the log's index and small files."""
_DISK_POLL_SECONDS = 1.0
log = logging.getLogger("restante.start")


def require_free_port(host: str, port: int) -> None:
    """Raise `SettingsError` unless this process can listen on the address."""
    deadline = time.monotonic() + PORT_WAIT_SECONDS
    while _is_port_in_use(host, port):
        if time.monotonic() > deadline:
            raise SettingsError(
                f"Port {port} on {host} is already in use. Stop the program that uses it, or "
                "choose another port with --port."
            )
        time.sleep(_PORT_POLL_SECONDS)


def _is_port_in_use(host: str, port: int) -> bool:
    """Return whether the port is in use. Raise `SettingsError` for any other obstacle."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            # Like gunicorn, ignore connections that are still closing.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((host, port))
    except PermissionError:
        message = f"This user may not listen on port {port}, so pass a --port above 1023."
        raise SettingsError(message) from None
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            return True
        raise _build_host_error(host) from None
    return False


def normalize_host(text: str) -> str:
    """Return the address to listen on, without the brackets of IPv6, or raise SettingsError."""
    host = text.strip().lower()
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    if not re.fullmatch(r"[a-z0-9_.:-]{1,253}", host):
        raise _build_host_error(text)
    if host == "::" and not socket.has_dualstack_ipv6():
        return "0.0.0.0"  # noqa: S104 - The operator has asked for all addresses.
    return host


def _build_host_error(host: str) -> SettingsError:
    return SettingsError(
        f"--host is {host!r}, but must be an address of this machine without a port, such as "
        "127.0.0.1, or :: for all addresses."
    )


def load_serve_settings(host: str, port: int | None) -> tuple[Settings, int]:
    """Return the settings and the port. On loopback, the public URL and the port imply each other."""
    settings = load_settings()
    url = urlsplit(settings.public_url)
    port = port or (url.port if url.scheme == "http" else None) or DEFAULT_PORT
    if settings.has_public_url:
        return settings, port
    if not is_loopback(host):
        raise SettingsError(
            f"RESTANTE_PUBLIC_URL is not set, but --host {host} accepts remote "
            "connections. Set RESTANTE_PUBLIC_URL to the https URL that clients use. For a "
            "private network, see docs/how-to/customize-a-deployment.md#run-a-server-at-home."
        )
    name = f"[{host}]" if ":" in host else host
    return load_settings(public_url=f"http://{name}" + (f":{port}" if port != 80 else "")), port


@command(
    examples=[
        "restante serve --demo",
        "RESTANTE_PUBLIC_URL=https://inbox.example.com\nrestante serve --host ::",
    ]
)
@click.option(
    "--host",
    default="127.0.0.1",
    show_default=True,
    metavar="HOST",
    help="The IP address to listen on, or :: for all IPv4 and IPv6 addresses. If it is not a "
    "loopback address, also set RESTANTE_PUBLIC_URL.",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65535),
    help=f"The port to listen on. The default is {DEFAULT_PORT}, or the port of a local http public URL.",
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
def serve(host: str, port: int | None, *, workers: int | None, demo: bool) -> None:
    """Start the HTTP server.

    The server also runs background maintenance, unless RESTANTE_MAINTENANCE is off.
    """
    host = normalize_host(host)
    settings, port = load_serve_settings(host, port)
    if not demo:
        require_database(settings)
    configure_logging(settings.log_format)
    check_environment()
    workers = _count_workers(settings, workers)
    _wait_for_disk_space(settings)
    require_writable(settings.instance)
    check_installed_key(settings)  # A wrong key must stop the start before anything has changed.
    banner_data: dict[str, Any] = {"url": settings.public_url}
    text = f"Restante is running at {settings.public_url}"
    if settings.embedded:
        lock_for_serving(settings.database_file)  # The lock survives the fork.
    require_free_port(host, port)
    engine = make_engine(settings.database_url, busy_seconds=10)
    try:
        banner_data |= _check_database_server(engine, settings.redacted_database_url)
        if demo and settings.embedded and schema.revision(engine) != schema.newest(MIGRATIONS):
            migrate.upgrade(engine, MIGRATIONS)
        schema.check(engine, MIGRATIONS)
        if not settings.embedded:
            settings, workers = _fit_connection_limit(engine, settings, workers)
        database = Database(engine)
        location = settings.instance, settings.database_url
        epochs.check_seen(*location, database.run(epochs.current))
        epochs.save_seen(*location, database.run(epochs.advance))
        settings = prepare_for_serving(settings, database)
        if demo and settings.embedded:
            demo_tenant = make_demo(database, settings.instance, settings.public_url)
            if demo_tenant is not None:
                link = create_demo_link(database, settings.public_url)
                banner_data["demo"] = {
                    "agent": str(demo_tenant.agent_file),
                    "producer": str(demo_tenant.producer_file),
                    "sign_in": link,
                }
                program = Path(sys.executable).with_name("restante-agent")
                text = format_demo_banner(demo_tenant, settings.public_url, program, link=link)
                if not program.exists():
                    text += (
                        "\n\nrestante-agent is not installed yet. Run `pip install ./sdk/python` "
                        "in a clone, or `pip install restante-agent` for a published release."
                    )
        elif demo:
            log.warning(
                "Did not create the demo tenant, because --demo works only with SQLite. Unset "
                "RESTANTE_DATABASE_URL to try the demo.",
                extra={"tag": "demo_skipped"},
            )
    finally:
        engine.dispose()
    save_public_url(settings)
    _prepare_environment(settings)
    gc.disable()  # Imported objects live until exit, so scanning them would only delay the start.
    from restante_server.serving import application  # noqa: PLC0415 - It needs that environment.

    is_local_demo = demo and settings.embedded and is_local_only(settings, host)
    with open_demo_ports(settings, port) if is_local_demo else nullcontext() as demo_ports:
        application.run(
            settings,
            host=host,
            port=port,
            workers=workers,
            banner=format_result(banner_data, text),
            local_demo=demo_ports,
        )


def _wait_for_disk_space(settings: Settings) -> None:
    """On a full disk, shrink the SQLite file. If that is impossible, wait until space returns."""
    if not settings.embedded:
        return
    file, has_warned = settings.database_file, False
    while file.exists() and not has_free_space(file.parent, START_BYTES):
        if has_warned:
            time.sleep(_DISK_POLL_SECONDS)
        else:
            message = "The disk of %s is full. The server starts as soon as %d KiB are free."
            log.warning(message, file, START_BYTES // 1024, extra={"tag": "disk_full"})
            has_warned = True
        engine = make_engine(settings.database_url)
        with suppress(RestanteError, DBAPIError):
            release_free_pages(Database(engine))
        engine.dispose()


def _check_database_server(engine: Engine, url: str) -> dict[str, str]:
    """Require a supported database, log its risky settings, and return its fields for the banner."""
    server = check_server(engine)
    server.require_supported()
    extra = {"tag": "database", "url": url, "server": server.name}
    log.info("Connected to the database.", extra=extra)
    for finding in server.findings:
        level = logging.WARNING if finding.level is Severity.WARNING else logging.INFO
        extra = {"tag": "database_setting", "name_": finding.subject}
        log.log(level, finding.message, extra=extra)
    return {"database": server.name, "database_url": url}


def _fit_connection_limit(engine: Engine, settings: Settings, workers: int) -> tuple[Settings, int]:
    """Return the settings and the number of workers, reduced to fit the database's limit."""
    with engine.connect() as connection:
        limit = load_connection_limit(connection)
    wanted = PoolSizes(workers, settings.database_slots, settings.database_job_slots)
    sizes = wanted.fit(limit.connections)
    if sizes != wanted:
        log.warning(
            f"The database's {limit.variable} is {limit.connections}, but this server can need "  # noqa: G004 - logged once
            f"{wanted.connections} connections. It will use {sizes}. Raise the limit for more "
            "throughput.",
            extra={"tag": "database_setting", "name_": limit.variable},
        )
    slots = {"database_slots": sizes.requests, "database_job_slots": sizes.jobs}
    return settings.model_copy(update=slots), sizes.workers


def _count_workers(settings: Settings, requested: int | None) -> int:
    if not settings.embedded:
        return requested or DEFAULT_WORKERS
    if requested not in (None, 1):
        raise SettingsError(
            f"--workers {requested} is not supported with SQLite, which allows only one worker. "
            "Omit --workers, or use MySQL or MariaDB."
        )
    return 1


def _prepare_environment(settings: Settings) -> None:
    """Set the variables that gunicorn and prometheus_client read when they are imported."""
    # These belong to some other gunicorn application, and gunicorn would act on them.
    prefixes = ("GUNICORN_", "WEB_CONCURRENCY", "FORWARDED_ALLOW_IPS", "SCRIPT_NAME")
    for name in [name for name in os.environ if name.startswith(prefixes)]:
        del os.environ[name]
    os.environ["PROMETHEUS_MULTIPROC_DIR"] = str(metrics_folder(run_folder(settings.database_url)))
