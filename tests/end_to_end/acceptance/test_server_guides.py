"""Run the commands in the member documentation against a temporary installation."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pymysql
import pytest
from sqlalchemy.engine import make_url

from tests.docs.pages import find_blocks
from tests.support.databases.session import known_url
from tests.support.serving import RestanteCommand, environment

pytestmark = pytest.mark.long_simulation(reason="plays the guides for setting up a database")

PASSWORD = "the-users-own"
DOCUMENTED_URL = "mysql://restante:…@127.0.0.1/restante"


def run_shell(text: str, folder: Path, env: Mapping[str, str]) -> str:
    """Run shell commands, assert that they succeed, and return their output."""
    path = f"{Path(sys.executable).parent}:{env['PATH']}"
    result = subprocess.run(
        ["sh", "-eu", "-c", text],
        cwd=folder,
        env={**env, "PATH": path},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
        timeout=240,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.fixture
def installation(tmp_path: Path) -> dict[str, str]:
    """Return the environment of a migrated SQLite installation."""
    instance = tmp_path / "instance"
    instance.mkdir()
    env = environment(f"sqlite:///{instance / 'restante.db'}", {"RESTANTE_INSTANCE": str(instance)})
    RestanteCommand(env["RESTANTE_DATABASE_URL"], settings=env).upgrade()
    return env


@pytest.fixture
def root(backend: str, worker_name: str) -> Iterator[tuple[Any, str]]:
    """Yield an admin cursor and the name to use in place of `restante`."""
    url, name = make_url(known_url(backend) or ""), f"page_{worker_name}"
    with pymysql.connect(
        host=url.host, port=url.port or 3306, user=url.username or "root", autocommit=True
    ) as connection:
        cursor = connection.cursor()
        remove(cursor, name)
        yield cursor, name
        remove(cursor, name)


def remove(cursor: Any, name: str) -> None:
    cursor.execute(f"DROP DATABASE IF EXISTS `{name}`")
    cursor.execute(f"DROP USER IF EXISTS `{name}`")


@pytest.fixture
def new_database_url(backend: str, root: tuple[Any, str]) -> str:
    """Create a database and its user with the documented SQL, and return the URL."""
    cursor, name = root
    (sql,) = find_blocks("Use MySQL or MariaDB", "sql", page="set-up-a-database")
    for statement in sql.replace("restante", name).replace("…", PASSWORD).split(";"):
        if statement.strip():
            cursor.execute(statement)
    server = make_url(known_url(backend) or "")
    return f"mysql://{name}:{PASSWORD}@{server.host}:{server.port}/{name}"


@pytest.mark.one_server("mysql")
@pytest.mark.timeout(300)
def test_documented_commands_set_up_a_database(new_database_url: str, tmp_path: Path) -> None:
    (commands,) = find_blocks("Use MySQL or MariaDB", "sh", page="set-up-a-database")
    commands = commands.replace(DOCUMENTED_URL, new_database_url)
    output = run_shell(commands, tmp_path, environment("", {"RESTANTE_INSTANCE": str(tmp_path)}))
    assert "Self-test passed" in output


@pytest.mark.one_server("mysql")
@pytest.mark.timeout(300)
def test_documented_commands_copy_sqlite_to_mysql(
    new_database_url: str, root: tuple[Any, str], installation: dict[str, str], tmp_path: Path
) -> None:
    cursor, name = root
    installation["RESTANTE_SECRET_KEY"] = ""  # SQLite users have usually not set one.
    RestanteCommand(installation["RESTANTE_DATABASE_URL"], settings=installation).create_tenant(
        "acme"
    )
    (commands,) = find_blocks("Move from SQLite to MySQL", "sh", page="set-up-a-database")
    run_shell(commands.replace(DOCUMENTED_URL, new_database_url), tmp_path, installation)
    cursor.execute(f"SELECT name FROM `{name}`.restante_tenant")
    assert cursor.fetchall() == (("acme",),)
    shutil.rmtree(tmp_path / "instance")
