"""What happens before anything is served: every check that can refuse, then the demo tenant."""

from __future__ import annotations

import errno
import logging
import os
import socket
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from restante.auth.server_keys import TokenKeys
from restante.operations import incarnation
from restante.operations.instance_dir import lock_for_serving, make_database_file
from restante.storage import migrate as schema
from restante.storage.diagnostics import Level, examine
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server import migrate
from restante_server.cli.demo import demo_link, make_demo, what_to_do
from restante_server.config import PREFIX, Settings, SettingsRefused, is_loopback, load_settings
from restante_server.run_dir import RunFolderRefused, run_folder

# MERGED workers/port
# Whether the address to serve on is free: asked before anything is said of being served there.

PATIENCE_SECONDS = 5.0
"""Workers of a `serve` that was killed hold its port until they notice."""
_PAUSE_SECONDS = 0.1


def require_free(host: str, port: int) -> None:
    """Refuse, with a sentence, an address that another program listens on.

    Anything else that stops a server from listening is left to the server to tell.
    """
    end = time.monotonic() + PATIENCE_SECONDS
    while _is_taken(host, port):
        if time.monotonic() > end:
            fault = (
                f"Another program serves on {host}, port {port}: stop that one, or serve on "
                "another port (--port N)."
            )
            raise SettingsRefused([fault])
        time.sleep(_PAUSE_SECONDS)


def _is_taken(host: str, port: int) -> bool:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        # as the server will: connections that are still closing are no hindrance
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError as error:
            return error.errno == errno.EADDRINUSE
    return False


# MERGED workers/start

log = logging.getLogger("restante.start")


def settings_for(host: str, port: int) -> Settings:
    """The settings; without RESTANTE_PUBLIC_URL the public URL is where this serves on loopback."""
    if os.environ.get(f"{PREFIX}PUBLIC_URL"):
        return load_settings()
    if not is_loopback(host):
        raise SettingsRefused(
            [
                (
                    f"RESTANTE_PUBLIC_URL is not set, and --host {host} lets others in: "
                    "set it to the https address that they use."
                )
            ]
        )
    name = f"[{host}]" if ":" in host else host
    return load_settings(public_url=f"http://{name}" + (f":{port}" if port != 80 else ""))


def start(
    host: str,
    port: int,
    *,
    workers: int | None,
    demo: bool,
    migrations: Path,
    worded: Callable[[dict[str, Any], str], str],
) -> None:
    """Check, prepare and serve until a signal. `worded`: what is printed once it answers.

    It makes it of what a program and what a person is to be told.
    """
    settings = settings_for(host, port)
    told: dict[str, Any] = {"url": settings.public_url}
    text = f"Restante serves on {settings.public_url}"
    if settings.embedded:
        make_database_file(settings.database_file)
        lock_for_serving(settings.database_file)  # goes with the descriptor through exec and fork
    require_free(host, port)
    engine = make_engine(settings.database_url, busy_seconds=10)
    try:
        server = examine(engine)
        server.require()
        told |= {"database": server.name, "database_url": settings.database_shown}
        log.info(
            "Connected to the database.",
            extra={"verb": "database", "url": settings.database_shown, "server": server.name},
        )
        for finding in server.findings:
            level = logging.WARNING if finding.level is Level.WARNING else logging.INFO
            log.log(
                level,
                finding.sentence,
                extra={"verb": "database_setting", "name_": finding.subject},
            )
        if demo and settings.embedded:
            migrate.upgrade(engine, migrations)
        schema.check(engine, migrations)
        database = Database(engine)
        here = settings.instance, settings.database_url
        incarnation.check_seen(*here, database.run(incarnation.current))
        incarnation.note_seen(*here, database.run(incarnation.advance))
        database.run(TokenKeys(settings.public_url, settings.secret_keys).check)
        if demo and settings.embedded:
            made = make_demo(database, settings.instance, settings.public_url)
            if made is not None:
                link = demo_link(database, settings.public_url)
                told["demo"] = {
                    "agent": str(made.agent_file),
                    "producer": str(made.producer_file),
                    "sign_in": link,
                }
                program = Path(sys.executable).with_name("restante-agent")
                text = what_to_do(made, settings.public_url, program, link=link)
        elif demo:
            log.warning(
                "Skipped the demo tenant, which is only for SQLite: RESTANTE_DATABASE_URL is set.",
                extra={"verb": "demo_skipped"},
            )
    finally:
        engine.dispose()
    serve(settings, host=host, port=port, workers=workers, news=worded(told, text))


# MERGED workers/web
# `restante serve`: gunicorn with our worker, in a fresh interpreter that gevent patches first.

DEFAULT_WORKERS = 2


def serve(settings: Settings, *, host: str, port: int, workers: int | None, news: str) -> None:
    """Serve until a signal; does not return. The settings have been checked. `news`: printed once it answers.

    SQLite is served by one process (start.py has taken its lock). The program replaces itself:
    gevent has to patch the standard library before anything else is imported.
    """
    if settings.embedded:
        if workers not in (None, 1):
            fault = (
                f"--workers {workers} does not do with SQLite, which one process serves: "
                "leave it out, or use MySQL or MariaDB."
            )
            raise SettingsRefused([fault])
        workers = 1
    try:
        run_folder(settings.database_url)
    except RunFolderRefused as error:
        raise SettingsRefused([str(error)]) from None
    options = ["--host", host, "--port", str(port), "--workers", str(workers or DEFAULT_WORKERS)]
    options += ["--news", str(_handed_on(news))]
    given = {
        "INSTANCE": str(settings.instance),
        "DATABASE_URL": settings.database_url,
        "PUBLIC_URL": settings.public_url,
        "MAINTENANCE": settings.maintenance,
    }
    # These belong to some other gunicorn application, and gunicorn would act on them.
    foreign = ("GUNICORN_", "WEB_CONCURRENCY")
    environment = {name: text for name, text in os.environ.items() if not name.startswith(foreign)}
    environment |= {PREFIX + name: text for name, text in given.items()}
    # -P keeps the current directory, which may hold a config.py or app.py, out of sys.path.
    program = [sys.executable, "-P", "-m", "restante_server.serving.application"]
    sys.stdout.flush()
    sys.stderr.flush()
    os.execve(  # noqa: S606 - this very interpreter
        sys.executable, [*program, *options], environment
    )


def _handed_on(news: str) -> int:
    """A descriptor that reads it in the program to come: a link to sign in is nothing for its environment."""
    with tempfile.TemporaryFile() as file:
        file.write(news.encode())
        file.flush()
        descriptor = os.dup(file.fileno())
    os.set_inheritable(descriptor, True)
    return descriptor
