"""Run the `restante` command and real gunicorn servers from tests."""

from __future__ import annotations

import atexit
import json
import os
import secrets
import shlex
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import cache, cached_property
from pathlib import Path
from typing import Any, Self

import psutil

from restante.storage.clock import process_now
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from tests.support import forked
from tests.support.http_client import HttpClient
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.waiting import wait_until

RESTANTE = Path(sys.executable).with_name("restante")
SECRET_KEY = "a-secret-key-for-tests-that-is-long-enough"
READY_SECONDS = 60.0


Serve = Callable[..., "LiveServer"]
"""The type of the fixture `serve`."""


@cache
def scratch() -> Path:
    """Return a temporary directory for subprocesses, deleted on exit.

    The path is short, because macOS limits socket paths to 103 bytes, and its TMPDIR takes half.
    """
    folder = Path(tempfile.mkdtemp(prefix="restante-", dir="/tmp"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return folder


def inherit_environment() -> dict[str, str]:
    """Return this process's environment without its Restante settings."""
    return {name: value for name, value in os.environ.items() if not name.startswith("RESTANTE_")}


def environment(database_url: str, settings: Mapping[str, str]) -> dict[str, str]:
    """Return this process's environment with only the given Restante settings."""
    fixed = {
        "RESTANTE_DATABASE_URL": database_url,
        "RESTANTE_INSTANCE": str(scratch() / "instance"),
        "RESTANTE_SECRET_KEY": SECRET_KEY,
        "XDG_RUNTIME_DIR": str(scratch()),
    }
    return {**inherit_environment(), **fixed, **settings}


def copy_sqlite_template(database_url: str) -> None:
    """If the URL names a missing SQLite file, create it without running the migrations again."""
    file = Path(database_url.removeprefix("sqlite:///"))
    if not file.is_absolute() or file.exists():
        return
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    shutil.copy(_migrate_sqlite_template(), file)
    with closing(sqlite3.connect(file)) as connection, connection:
        connection.execute(
            "UPDATE restante_database_epoch SET epoch_id = ?, started_at = ?",
            (secrets.token_hex(16), process_now()),
        )


@cache
def _migrate_sqlite_template() -> Path:
    file = scratch() / "template.db"
    RestanteCommand(f"sqlite:///{file}").text("db", "upgrade")
    return file


class RestanteCommand:
    """Runs `restante …` against a database."""

    def __init__(self, database_url: str, *, settings: Mapping[str, str] | None = None) -> None:
        self.environment = environment(database_url, settings or {})

    def run(self, *words: str, timeout_seconds: float = 60.0) -> subprocess.CompletedProcess[str]:
        """Run a command and return the result, whatever its exit code."""
        return forked.run(words, env=self.environment, cwd=ROOT, timeout_seconds=timeout_seconds)

    def text(self, *words: str, timeout_seconds: float = 60.0) -> str:
        """Run a command that must succeed and return its output."""
        done = self.run(*words, timeout_seconds=timeout_seconds)
        if done.returncode:
            raise AssertionError(
                f"restante {' '.join(words)}: exit {done.returncode}\n{done.stdout}{done.stderr}"
            )
        return done.stdout

    def json(self, *words: str) -> dict[str, Any]:
        """Run a command with `--json` and return the parsed output."""
        answer = json.loads(self.text(*words, "--json"))
        assert isinstance(answer, dict), answer
        return answer

    def upgrade(self) -> None:
        """Migrate the database to the current schema. A new SQLite file starts as a copy."""
        copy_sqlite_template(self.environment["RESTANTE_DATABASE_URL"])
        self.text("db", "upgrade", timeout_seconds=240)  # OceanBase needs about a minute.

    def create_tenant(self, name: str) -> str:
        """Create a tenant that accepts unsigned requests and return its ID."""
        return str(self.json("tenant", "create", name, "--unsigned-ok")["tenant_id"])

    def create_project(self, tenant: str, slug: str) -> str:
        return str(self.json("project", "create", "--tenant", tenant, slug)["project_id"])

    def create_agent(
        self, tenant: str, name: str, *, grants: tuple[str, ...] = ()
    ) -> dict[str, Any]:
        """`{agent_id, client_id, client_secret}`."""
        options = [part for grant in grants for part in ("--grant", grant)]
        return self.json("agent", "create", "--tenant", tenant, "--name", name, *options)

    def create_service(self, tenant: str, name: str, *, scopes: tuple[str, ...]) -> dict[str, Any]:
        """`{service_id, client_id, client_secret}`."""
        options = [part for scope in scopes for part in ("--scope", scope)]
        return self.json("service", "create", "--tenant", tenant, "--name", name, *options)


class RestanteProcess(Process):
    """A running `restante …` whose output goes to a file."""

    def __init__(self, words: Sequence[str], *, log: Path, env: Mapping[str, str]) -> None:
        log.parent.mkdir(parents=True, exist_ok=True)
        self.log = log
        self.popen = forked.Forked(words, env=env, cwd=ROOT, stdout=log, stderr=log)


class LiveServer:
    """A `restante serve` with its workers, on a free loopback port.

    A `with` block waits until the server is ready, and kills it at the end.
    """

    def __init__(
        self,
        database_url: str,
        *,
        log: Path,
        workers: int = 1,
        port: int | None = None,
        settings: Mapping[str, str] | None = None,
        demo: bool = False,
    ) -> None:
        """Start the server, without waiting until it is ready."""
        self.port = port or free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.workers = workers
        self.demo = demo
        self.settings = {"RESTANTE_PUBLIC_URL": self.url, **(settings or {})}
        self.database_url = database_url
        self.log = log
        self.client = HttpClient(self.url)
        self.process = self._start()

    @classmethod
    def in_folder(
        cls,
        folder: Path,
        database_url: str | None = None,
        *,
        workers: int = 1,
        port: int | None = None,
        settings: Mapping[str, str] | None = None,
    ) -> Self:
        """Start a server that keeps its log and its instance in a folder.

        The database must be migrated. The default is a new SQLite file in that folder. On SQLite,
        the server always has one worker.
        """
        url = database_url or f"sqlite:///{folder}/restante.db"
        copy_sqlite_template(url)
        return cls(
            url,
            log=folder / "serve.log",
            workers=1 if url.startswith("sqlite") else workers,
            port=port,
            settings={"RESTANTE_INSTANCE": str(folder / "instance"), **(settings or {})},
        )

    def __enter__(self) -> Self:
        try:
            self.wait_until_ready()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def _start(self) -> Process:
        options = ["--host", "127.0.0.1", "--port", str(self.port), "--workers", str(self.workers)]
        options += ["--demo"] if self.demo else []
        return self._launch(["serve", *options], environment(self.database_url, self.settings))

    def _launch(self, words: list[str], env: Mapping[str, str]) -> Process:
        return RestanteProcess(words, log=self.log, env=env)

    @cached_property
    def database(self) -> Database:
        """The server's database, for direct access. Its connections close when the server ends."""
        return Database(make_engine(self.database_url, busy_seconds=30))

    def _close_database(self) -> None:
        if "database" in vars(self):
            self.database.engine.dispose()

    @property
    def command(self) -> RestanteCommand:
        """Return a CLI runner with the same settings."""
        return RestanteCommand(self.database_url, settings=self.settings)

    def demo_credentials(self, client: str) -> tuple[str, str]:
        """Return the client ID and secret of the demo's "agent" or "producer"."""
        instance = Path(environment(self.database_url, self.settings)["RESTANTE_INSTANCE"])
        words = shlex.split((instance / f"demo-{client}.env").read_text())
        variables = dict(word.split("=", 1) for word in words if "=" in word)
        return variables["RESTANTE_CLIENT_ID"], variables["RESTANTE_CLIENT_SECRET"]

    def is_ready(self) -> bool:
        """Return whether `/health/ready` returns 200. Raise if the process has exited."""
        if not self.process.is_running():
            raise AssertionError(
                f"`restante serve` exited. Its log ends with:\n{self.process.tail()}"
            )
        try:
            with urllib.request.urlopen(f"{self.url}/health/ready", timeout=5) as answer:
                return bool(answer.status == 200)
        except OSError:
            return False

    def wait_until_ready(self) -> None:
        """Wait until the server is ready. A timeout error includes its log."""
        try:
            wait_until(self.is_ready, f"{self.url} to be ready", timeout_seconds=READY_SECONDS)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.process.tail()}") from error

    def worker_pids(self) -> list[int]:
        """Return the PIDs of the web workers."""
        return [child.pid for child in psutil.Process(self.process.pid).children()]

    def kill_worker(self, pid: int) -> None:
        """SIGKILL one web worker; its master starts another."""
        if pid not in self.worker_pids():
            raise ValueError(f"Process {pid} is not a worker of {self.url}.")
        os.kill(pid, signal.SIGKILL)

    def stop(self, *, timeout_seconds: float = 60.0) -> int:
        """SIGTERM: drain, then end. Return the exit code."""
        self._close_database()
        return self.process.stop(timeout_seconds=timeout_seconds)

    def kill(self) -> None:
        """SIGKILL to master and workers at once."""
        self._close_database()
        self.process.kill_group()

    def restart(self) -> None:
        """Start it again on the same port and database."""
        self.kill()
        self.process = self._start()
        self.wait_until_ready()


class UnforkedServer(LiveServer):
    """A server in a new interpreter, for tests in which the environment affects imports."""

    def _launch(self, words: list[str], env: Mapping[str, str]) -> Process:
        return Process([RESTANTE, *words], log=self.log, env=env, cwd=ROOT)
