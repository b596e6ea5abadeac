"""Test `restante db backup` and `restante db restore`. The restore drill adds a real server."""

from __future__ import annotations

import os
import shutil
import sqlite3
from collections import Counter
from contextlib import closing
from datetime import datetime
from pathlib import Path
from unittest.mock import patch

import pytest
from click.testing import CliRunner, Result

from restante.operations.instance_dir import lock_for_serving
from restante_server.cli.main import main
from tests.support.serving import SECRET_KEY

DATABASE, KEY = Path("instance/restante.db"), Path("instance/secret.key")
BACKUP = Path("backup.db")
LONG_AGO = datetime.fromisoformat("2020-01-01 00:00:00.000001")
RESTORE = f"db restore {BACKUP} --yes"


def run(words: str, answer: str = "", **settings: str) -> Result:
    env = {"RESTANTE_INSTANCE": str(Path("instance").resolve())}
    env |= {"RESTANTE_DATABASE_URL": "", "RESTANTE_SECRET_KEY": ""} | settings
    return CliRunner().invoke(main, words, input=answer, env=env, catch_exceptions=False)


def list_files() -> dict[Path, bytes | bool]:
    paths = (path for path in Path().rglob("*") if not path.name.endswith("-lock"))
    return {path: path.is_file() and path.read_bytes() for path in paths}


def refuse(words: str, answer: str = "", *, status: int = 1, **settings: str) -> str:
    """Run a command that must fail and change no file, and return its error."""
    before = list_files()
    result = run(words, answer, **settings)
    assert result.exit_code == status, result.output
    assert list_files() == before
    return result.stderr


def list_tenants(file: Path) -> set[str]:
    with closing(sqlite3.connect(file)) as connection:
        return {name for (name,) in connection.execute("SELECT name FROM restante_tenant")}


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A data folder with the tenant acme in its backup, and another tenant in its database."""
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path_factory.mktemp("data"))
        setup = ("db upgrade", "keys rotate", "tenant create acme")
        for words in (*setup, f"db backup {BACKUP}", "tenant create later"):
            assert run(words).exit_code == 0, words
        return Path.cwd()


@pytest.fixture(autouse=True)
def data_folder(template: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(shutil.copytree(template, tmp_path / "my data"))


def test_backup_names_its_source_and_replaces_no_file() -> None:
    output = run("db backup second.db").stdout
    assert str(DATABASE.resolve()) in output
    assert "acme, later" in output
    assert "already exists" in refuse("db backup second.db")
    assert "missing does not exist" in refuse("db backup missing/second.db")
    shutil.rmtree("instance")
    assert "no database" in refuse("db backup third.db")


def test_backup_leaves_out_free_pages() -> None:
    size = DATABASE.stat().st_size
    with closing(sqlite3.connect(DATABASE)) as connection:
        connection.executescript("CREATE TABLE big AS SELECT zeroblob(2000000); DROP TABLE big")
    run("db backup second.db")
    assert Path("second.db").stat().st_size <= size < DATABASE.stat().st_size


def test_restore_asks_and_keeps_the_database_that_it_replaces() -> None:
    assert "acme, later" in refuse(f"db restore {BACKUP}", "n\n")
    assert "--yes" in refuse(f"db restore {BACKUP}")
    output = run(f"db restore {BACKUP}", "y\n").stdout
    (kept,) = Path("instance").glob("*replaced*")
    assert kept.name in output
    assert (list_tenants(DATABASE), list_tenants(kept)) == ({"acme"}, {"acme", "later"})
    assert [file.stat().st_mode & 0o077 for file in (DATABASE, BACKUP, kept)] == [0, 0, 0]


def test_restore_is_in_every_audit_log(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("restante.operations.restore.BATCH_SIZE", 1)
    with closing(sqlite3.connect(DATABASE)) as connection:
        ((last_change,),) = connection.execute("SELECT MAX(at) FROM restante_audit_entry")
    assert run("db restored").exit_code == 0
    query = """
        SELECT name, reason FROM restante_audit_entry
        LEFT JOIN restante_tenant ON tenant_id = chain_id WHERE action = 'database.restored'
    """
    with closing(sqlite3.connect(DATABASE)) as connection:
        entries = connection.execute(query).fetchall()
    assert Counter(name for name, _ in entries) == {None: 1, "acme": 1, "later": 1}
    assert all(f"after {last_change[:16]} UTC" in reason for name, reason in entries if name)
    assert run("audit verify").exit_code == 0


def test_doctor_does_not_blame_maintenance_for_the_time_before_a_restore() -> None:
    with closing(sqlite3.connect(DATABASE)) as connection, connection:
        connection.execute("UPDATE restante_database_epoch SET started_at = ?", (LONG_AGO,))
    with patch("restante_server.cli.doctor.oldest_due", return_value=LONG_AGO):
        assert "maintenance" in run("doctor").output
        assert run("db restored").exit_code == 0
        assert "maintenance" not in run("doctor").output


def test_restore_replaces_a_damaged_database() -> None:
    DATABASE.write_bytes(b"damaged" * 1_000)
    assert "damaged" in refuse("db backup second.db")
    assert run(f"db restore {BACKUP}", "y\n").exit_code == 0
    assert list_tenants(DATABASE) == {"acme"}


def test_restore_needs_the_key_of_the_backup() -> None:
    key = KEY.read_text()
    KEY.unlink()
    for words in (RESTORE, "db restored"):
        assert "secret key is missing" in refuse(words)
        assert "different key" in refuse(words, RESTANTE_SECRET_KEY=SECRET_KEY)
    shutil.rmtree("instance")
    assert "secret key is missing" in refuse(RESTORE)
    assert "different key" in refuse(RESTORE, RESTANTE_SECRET_KEY=SECRET_KEY)
    assert "no database" in refuse("db restored", RESTANTE_SECRET_KEY=key)
    assert run(f"db restore {BACKUP}", RESTANTE_SECRET_KEY=key).exit_code == 0
    assert not KEY.exists()


def test_restore_uses_a_folder_that_holds_only_the_key() -> None:
    for file in set(KEY.parent.iterdir()) - {KEY}:
        file.unlink()
    result = run(RESTORE, RESTANTE_INSTANCE="")
    assert result.exit_code == 0, result.output
    assert list_tenants(DATABASE) == {"acme"}


def test_restore_refuses_a_damaged_or_foreign_file() -> None:
    whole = BACKUP.read_bytes()
    for content in (whole[:-1], whole[:8_192], whole[:-4_096] + bytes(4_096), b"text" * 100):
        BACKUP.write_bytes(content)
        assert "damaged" in refuse(RESTORE)
    BACKUP.write_bytes(b"")
    assert "not a Restante database" in refuse(RESTORE)
    with closing(sqlite3.connect(BACKUP)) as connection:
        connection.execute("CREATE TABLE notes (body)")
    assert "not a Restante database" in refuse(RESTORE)


def test_restore_refuses_a_database_that_is_in_use() -> None:
    with os.fdopen(lock_for_serving(DATABASE)):
        assert "Stop the running server" in refuse(RESTORE)
    with closing(sqlite3.connect(DATABASE)) as other_program:
        other_program.execute("SELECT 1 FROM restante_tenant").fetchall()
        assert "Another program" in run(RESTORE).stderr
    assert list_tenants(DATABASE) == {"acme", "later"}


def test_commands_name_the_guide_on_a_database_server() -> None:
    for words in ("db backup second.db", "db restore dump.sql"):
        error = refuse(words, status=2, RESTANTE_DATABASE_URL="mysql://u@127.0.0.1:1/restante")
        assert "docs/how-to/upgrade-and-back-up.md" in error


def test_restore_puts_back_the_saved_url_unless_the_folder_has_one() -> None:
    file, restore = Path("instance/public-url.txt"), "db restore second.db --yes"
    file.write_text("https://old.example.com\n")
    run("db backup second.db")
    file.unlink()
    refuse("db restore second.db", "n\n")
    assert "https://old.example.com" in run(restore, RESTANTE_PUBLIC_URL="").stdout
    assert file.read_text() == "https://old.example.com\n"
    file.write_text("https://new.example.com\n")
    assert "https://new.example.com" in run(restore, RESTANTE_PUBLIC_URL="").stdout
    assert file.read_text() == "https://new.example.com\n"
    assert run("db backup third.db").exit_code == 0
