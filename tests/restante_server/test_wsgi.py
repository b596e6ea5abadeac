"""Test the WSGI entry point and the `flask` command. Each needs its own process."""

from __future__ import annotations

import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from restante.notifications.registry import count_live_nodes
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server.app_root import APP_ROOT
from tests.support.databases.proxy import build_error, database_proxy
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.serving import SECRET_KEY, RestanteCommand, copy_sqlite_template, environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

OTHER_KEY = "another-secret-key-for-tests-that-is-long"
_REPORT_JOBS = """
from gevent import monkey
monkey.patch_all()
import atexit, threading
atexit.register(lambda: print("threads:", threading.active_count()))
from flask.cli import cli
cli.main(["--app", "wsgi", "db", "heads"])
"""


def build_environment(database_url: str, folder: Path, key: str) -> dict[str, str]:
    return environment(database_url, {"RESTANTE_INSTANCE": str(folder), "RESTANTE_SECRET_KEY": key})


def run_python(*words: str, env: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *words]
    return subprocess.run(
        command, cwd=APP_ROOT, env=env, input="", capture_output=True, text=True, check=False
    )


def initialize(database_url: str, folder: Path) -> None:
    copy_sqlite_template(database_url)
    command = RestanteCommand(database_url, settings={"RESTANTE_INSTANCE": str(folder)})
    command.text("init", "--email", "ada@example.com")


class Gunicorn(Process):
    """A gunicorn of the user's own, which serves `wsgi:app`."""

    def __init__(self, env: Mapping[str, str], log: Path) -> None:
        self.port = free_port()
        options = [f"--bind=127.0.0.1:{self.port}", "--worker-class=gevent", "--no-control-socket"]
        command = [sys.executable, "-m", "gunicorn", *options, "wsgi:app"]
        super().__init__(command, log=log, env=env, cwd=APP_ROOT)

    def get(self, path: str) -> str:
        """Return the status and the body of a response, or an empty string without one."""
        try:
            url = f"http://127.0.0.1:{self.port}{path}"
            with urllib.request.urlopen(url, timeout=60) as response:
                return f"{response.status} {response.read().decode()}"
        except urllib.error.HTTPError as error:
            with error:
                return f"{error.code} {error.read().decode()}"
        except OSError:
            return ""

    def wait_for_status(self, status: str) -> None:
        wait_until(lambda: f'"{status}"' in self.get("/health/ready"), status, timeout_seconds=120)


@contextmanager
def run_gunicorn(env: Mapping[str, str], log: Path) -> Iterator[Gunicorn]:
    server = Gunicorn(env, log)
    try:
        yield server
    finally:
        server.kill_group()


def count_nodes(database_url: str) -> int:
    engine = make_engine(database_url, busy_seconds=30)
    try:
        return Database(engine).run(count_live_nodes)
    finally:
        engine.dispose()


def test_flask_command_starts_no_jobs_and_creates_nothing(tmp_path: Path) -> None:
    result = run_python("-c", _REPORT_JOBS, env=build_environment("", tmp_path / "instance", ""))
    assert result.returncode == 0, result.stderr
    assert "threads: 1" in result.stdout
    assert list(tmp_path.iterdir()) == []


def test_flask_db_upgrade_needs_no_key(tmp_path: Path) -> None:
    env = build_environment("", tmp_path / "instance", "")
    result = run_python("-m", "flask", "--app", "wsgi", "db", "upgrade", env=env)
    assert result.returncode == 0, result.stderr
    files = [file.name for file in (tmp_path / "instance").iterdir()]
    assert ("restante.db" in files, "secret.key" in files) == (True, False)


@pytest.mark.parametrize(
    ("words", "settings", "message"),
    [
        ("--app wsgi db heads", {"RESTANTE_MAX_ATTEMPTS": "0"}, "RESTANTE_MAX_ATTEMPTS is '0'"),
        ("--app wsgi shell", {"RESTANTE_SECRET_KEY": OTHER_KEY}, "The secret key is wrong"),
        ("--app app routes", {}, "The secret key is missing"),
    ],
)
def test_flask_command_reports_bad_settings_in_one_line(
    tmp_path: Path, words: str, settings: dict[str, str], message: str
) -> None:
    initialize(url := f"sqlite:///{tmp_path}/restante.db", tmp_path)
    env = build_environment(url, tmp_path, "") | settings
    result = run_python("-m", "flask", *words.split(), env=env)
    (line,) = result.stderr.splitlines()
    assert (result.returncode, line.startswith(f"Error: {message}")) == (1, True)
    assert not (tmp_path / "secret.key").exists()


@pytest.mark.parametrize(("key", "problem"), [("", "missing"), (OTHER_KEY, "wrong")])
def test_server_does_not_start_without_its_key(tmp_path: Path, key: str, problem: str) -> None:
    initialize(url := f"sqlite:///{tmp_path}/restante.db", tmp_path)
    with run_gunicorn(build_environment(url, tmp_path, key), tmp_path / "log") as server:
        assert server.popen.wait(120) != 0
        assert f"The secret key is {problem}" in server.tail(200)
    assert not (tmp_path / "secret.key").exists()


@pytest.mark.one_server("mariadb")
def test_server_checks_its_key_when_the_database_comes_up(
    migrated_database_url: str, tmp_path: Path
) -> None:
    initialize(migrated_database_url, tmp_path)
    with database_proxy(migrated_database_url) as proxy:
        proxy.greeting = build_error(1053, sequence=0)  # The server is shutting down.
        wrong_env = build_environment(proxy.url, tmp_path, OTHER_KEY)
        right_env = build_environment(proxy.url, tmp_path, SECRET_KEY)
        with run_gunicorn(wrong_env, tmp_path / "wrong.log") as wrong:
            wrong.wait_for_status("no_database")
            proxy.greeting = None
            wrong.wait_for_status("wrong_secret_key")
            assert wrong.get("/oauth/jwks.json").startswith("503")
            assert "The secret key is wrong" in wrong.tail()
            assert count_nodes(migrated_database_url) == 0

        proxy.greeting = build_error(1053, sequence=0)
        with run_gunicorn(right_env, tmp_path / "right.log") as right:
            right.wait_for_status("no_database")
            proxy.greeting = None
            wait_until(lambda: count_nodes(migrated_database_url), "the jobs to start")
            right.wait_for_status("ready")


def test_server_that_started_without_a_database_never_uses_a_temporary_key(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/restante.db"
    with run_gunicorn(build_environment(url, tmp_path, ""), tmp_path / "log") as server:
        server.wait_for_status("no_database")
        assert [file.name for file in tmp_path.iterdir()] == ["log"]
        initialize(f"sqlite:///{tmp_path}/new.db", tmp_path)
        (tmp_path / "new.db").rename(tmp_path / "restante.db")
        (tmp_path / "secret.key").touch(mode=0o600)
        (tmp_path / "secret.key").write_text(SECRET_KEY)
        wait_until(lambda: "Restart it" in server.tail(), "the advice to restart")
        assert server.get("/health/ready").startswith("503")
