"""The database decides which secret key is right, for every command."""

from __future__ import annotations

import json
import shutil
import sqlite3
import stat
import subprocess
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import click
import pytest

from app import create_app
from restante.auth.server_keys import TokenKeys
from restante.crypto import derive_key
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server.cli.main import main
from restante_server.config import PUBLIC_URL_FILE, Settings
from restante_server.secret_key import SecretKeyError
from tests.docs.command_words import walk_commands
from tests.support import forked
from tests.support.serving import SECRET_KEY, copy_sqlite_template, environment

OTHER_KEY = "another-secret-key-for-tests-that-is-long"
INIT = "init --email ada@example.com"
CREATE_SOURCE = "source create --name forge --scheme github --recipient worker"
COMMANDS = {name.strip(): command for name, command in walk_commands("", main)}
NEED_NO_KEY = {"db backup", "db upgrade", "egress check", "leak-test"}
"""They read no secret. The last two do not even open the database."""
ARGUMENTS = {
    "--email": "ada@example.com",
    "--name": "new",
    "--recipient": "worker",
    "--redirect-uri": "https://example.com/done",
    "--to": "sqlite:///copy.db",
    "file": "backup.db",
    "scopes": "agent:main:read",
}
"""The values of required parameters. Any other one is the agent's name."""
OPTIONS = {
    "agent update": "--description other",
    "db restore": "--yes",
    "event cancel": "--type old --reason test",
    "init": "--url https://example.com",
    "maintain": "--once",
    "project update": "--keep-payload-seconds 60",
    "quarantine discard": "--type old --reason test",
    "quarantine redrive": "--type old",
    "source update": "--name other",
    "tenant delete": "--yes",
}


@dataclass
class DataFolder:
    """A folder with `instance/`, and a shell there that has only the given keys."""

    path: Path

    @property
    def database_file(self) -> Path:
        return self.path / "instance/restante.db"

    @property
    def key_file(self) -> Path:
        return self.path / "instance/secret.key"

    def run(
        self, words: str, key: str = "", previous: str = "", url: str = ""
    ) -> subprocess.CompletedProcess[str]:
        settings = {
            "RESTANTE_INSTANCE": str(self.path / "instance"),
            "RESTANTE_SECRET_KEY": key,
            "RESTANTE_SECRET_KEY_PREVIOUS": previous,
        }
        env = environment(url, settings)
        return forked.run(words.split(), env=env, cwd=self.path, timeout_seconds=120)

    def succeed(self, words: str, key: str = "", previous: str = "") -> str:
        result = self.run(words, key, previous)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout + result.stderr

    def refuse(self, words: str, key: str = "", url: str = "") -> str:
        """Run a command that must fail and change no file, and return its output."""
        before = self.read_files()
        result = self.run(words, key, url=url)
        assert result.returncode == 1, result.stdout + result.stderr
        assert self.read_files() == before
        return result.stdout + result.stderr

    def read_files(self) -> dict[Path, bytes | bool]:
        return {path: path.is_file() and path.read_bytes() for path in self.path.rglob("*")}

    def write_key(self, key: str) -> None:
        self.key_file.touch(mode=0o600)
        self.key_file.write_text(key)

    def read_token_key_id(self) -> str:
        with closing(sqlite3.connect(self.database_file)) as connection:
            ((kid,),) = connection.execute("SELECT kid FROM restante_server_key")
        return str(kid)

    def add_running_server(self, key: str) -> None:
        """Write the heartbeat of a server whose current key this is."""
        with closing(sqlite3.connect(self.database_file)) as connection, connection:
            connection.execute(
                "INSERT INTO restante_node (node_id, seen_at, secret_key_id) "
                "VALUES (randomblob(16), datetime('now', '+1 hour'), ?)",
                (derive_key(key, "key id")[:16],),
            )

    def check_server_key(self, key: str) -> None:
        """Raise unless a server that has only this key can issue tokens."""
        engine = make_engine(f"sqlite:///{self.database_file}")
        try:
            Database(engine).run(TokenKeys("https://example.com", [key]).ensure_active_key)
        finally:
            engine.dispose()


def create_tables(path: Path) -> DataFolder:
    folder = DataFolder(path)
    copy_sqlite_template(f"sqlite:///{folder.database_file}")
    return folder


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = create_tables(tmp_path_factory.mktemp("data"))
    for words in (INIT, "agent create --name worker", "db backup backup.db"):
        folder.succeed(words, SECRET_KEY)
    return folder.path


@pytest.fixture
def installed(template: Path, tmp_path: Path) -> DataFolder:
    """An installation that has never been served, and whose key is only in the server's settings."""
    return DataFolder(shutil.copytree(template, tmp_path / "data"))


@pytest.fixture
def empty(tmp_path: Path) -> DataFolder:
    """A database that has only its tables."""
    return create_tables(tmp_path)


def build_words(name: str) -> str:
    """Return a valid command line for a command."""
    words = [name, OPTIONS.get(name, "")]
    for parameter in COMMANDS[name].params:
        if parameter.required:
            option, choices = parameter.opts[0], getattr(parameter.type, "choices", ["worker"])
            value = ARGUMENTS.get(option, choices[0])
            words.append(value if isinstance(parameter, click.Argument) else f"{option} {value}")
    return " ".join(words)


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - NEED_NO_KEY - {"secrets reset"}))
def test_command_needs_the_key_of_the_database(installed: DataFolder, name: str) -> None:
    words = build_words(name)
    for key, problem in (("", "missing"), (OTHER_KEY, "wrong")):
        output = installed.refuse(words, key)
        assert f"The secret key is {problem}" in output
        assert "RESTANTE_SECRET_KEY" in output
        assert str(installed.key_file) in output
    if name != "serve":  # Every test with a real server starts it with the right key.
        result = installed.run(words, SECRET_KEY)
        assert "The secret key is" not in result.stdout + result.stderr


@pytest.mark.parametrize("words", ["db upgrade", "db backup second.db"])
def test_upgrade_and_backup_need_no_key(installed: DataFolder, words: str) -> None:
    installed.succeed(words)
    assert not installed.key_file.exists()
    installed.write_key(OTHER_KEY)
    installed.key_file.chmod(0o644)
    installed.succeed(words.replace("second", "third"))


@pytest.mark.parametrize("words", [INIT, "serve --demo"])
def test_wrong_key_stops_a_command_before_its_upgrade(installed: DataFolder, words: str) -> None:
    with closing(sqlite3.connect(installed.database_file)) as connection:
        connection.executescript(
            "ALTER TABLE restante_database_epoch DROP COLUMN is_trial;"
            "ALTER TABLE restante_node DROP COLUMN secret_key_id;"
            "UPDATE restante_alembic_version SET version_num = '0025'"
        )
    assert "The secret key is wrong" in installed.refuse(words, OTHER_KEY)


@pytest.mark.quick
def test_emergency_rotation_without_the_key_changes_nothing(installed: DataFolder) -> None:
    words = f"keys rotate --emergency={installed.read_token_key_id()}"
    assert "The secret key is missing" in installed.refuse(words)
    installed.succeed(words, SECRET_KEY)
    installed.check_server_key(SECRET_KEY)


def test_commands_do_not_use_a_new_key_before_the_servers_have_it(installed: DataFolder) -> None:
    for server_key in (OTHER_KEY, SECRET_KEY):
        installed.add_running_server(server_key)
    for words in (f"keys rotate --emergency={installed.read_token_key_id()}", CREATE_SOURCE):
        assert "restante secrets rotate" in installed.succeed(words, OTHER_KEY, previous=SECRET_KEY)
    installed.check_server_key(SECRET_KEY)
    assert "different key" not in installed.succeed("doctor", SECRET_KEY)


@pytest.mark.parametrize("servers", [0, 2])
def test_commands_do_not_use_the_previous_key_once_no_server_needs_it(
    installed: DataFolder, servers: int
) -> None:
    for _ in range(servers):
        installed.add_running_server(OTHER_KEY)
    for words in (CREATE_SOURCE, f"keys rotate --emergency={installed.read_token_key_id()}"):
        assert "secrets rotate" not in installed.succeed(words, OTHER_KEY, previous=SECRET_KEY)
    installed.check_server_key(OTHER_KEY)
    assert "different key" not in installed.succeed("doctor", OTHER_KEY)


def test_backup_advises_to_save_only_the_right_key(installed: DataFolder) -> None:
    installed.write_key(OTHER_KEY)
    assert "this shell does not have" in installed.succeed("db backup second.db")
    assert "copy of RESTANTE_SECRET_KEY" in installed.succeed("db backup third.db", SECRET_KEY)


def test_rotation_without_a_previous_key_does_not_report_success(installed: DataFolder) -> None:
    output = installed.succeed("secrets rotate", SECRET_KEY)
    assert ("No key was replaced" in output, "re-encrypted: 0" in output) == (True, False)


def test_database_accepts_only_the_new_key_after_a_rotation(installed: DataFolder) -> None:
    installed.succeed(CREATE_SOURCE, SECRET_KEY)
    installed.succeed("secrets rotate", OTHER_KEY, previous=SECRET_KEY)
    assert "different key" not in installed.succeed("doctor", OTHER_KEY)
    assert "The secret key is wrong" in installed.refuse("agent list", SECRET_KEY)


def test_init_creates_a_private_key_that_the_database_keeps(empty: DataFolder) -> None:
    empty.succeed(INIT)
    assert stat.S_IMODE(empty.key_file.stat().st_mode) == 0o600
    empty.check_server_key(empty.key_file.read_text().strip())
    assert "The secret key is wrong" in empty.refuse("agent list", OTHER_KEY)


def test_command_in_the_wrong_shell_cannot_lock_out_a_new_database(empty: DataFolder) -> None:
    setup = ("tenant create acme", "project create main", "agent create --name worker")
    for words in (*setup, CREATE_SOURCE):
        empty.succeed(words)
    output = empty.succeed("maintain --once", SECRET_KEY)
    assert "source secrets (1 in total) were encrypted with a different key" in output
    report = json.loads(empty.run("doctor --json", SECRET_KEY).stdout)
    assert report["ok"]
    assert "source_secrets" in [finding["subject"] for finding in report["findings"]]
    rotation = empty.run("secrets rotate", SECRET_KEY)
    assert rotation.returncode == 1
    assert "Cannot decrypt restante_source_secret.secret_encrypted in row" in rotation.stdout
    empty.succeed("source rotate-secret forge", SECRET_KEY)
    assert "different key" not in empty.succeed("doctor", SECRET_KEY)


def test_application_finds_the_key_that_its_settings_lack(installed: DataFolder) -> None:
    settings = Settings(instance=installed.path / "instance", database_url="", secret_key="")
    with pytest.raises(SecretKeyError, match="missing"):
        create_app(settings)
    installed.write_key(SECRET_KEY)
    app = create_app(settings)
    assert app.test_client().get("/health/ready").status_code == 200
    app.extensions["restante"].database.engine.dispose()


def test_unusable_key_file_is_named(installed: DataFolder) -> None:
    installed.write_key("")
    assert f"{installed.key_file} contains no key" in installed.refuse("agent list")
    installed.write_key(SECRET_KEY)
    installed.key_file.chmod(0o644)
    assert f"Other users can access {installed.key_file}" in installed.refuse("agent list")


@pytest.mark.servers_only
def test_database_server_gets_no_key_file(migrated_database_url: str, tmp_path: Path) -> None:
    def run(words: str, key: str) -> subprocess.CompletedProcess[str]:
        settings = {"RESTANTE_INSTANCE": str(tmp_path), "RESTANTE_SECRET_KEY": key}
        env = environment(migrated_database_url, settings)
        return forked.run(words.split(), env=env, cwd=tmp_path, timeout_seconds=120)

    assert "secrets.token_urlsafe(48)" in run(INIT, "").stderr
    assert run("db upgrade", "").returncode == 0
    assert run(INIT, SECRET_KEY).returncode == 0
    assert "The secret key is wrong" in run("maintain --once", OTHER_KEY).stderr
    assert "The secret key is missing" in run("secrets reset --yes", "").stderr
    assert run("secrets reset --yes", OTHER_KEY).returncode == 0
    assert run("agent list", OTHER_KEY).returncode == 0
    assert list(tmp_path.iterdir()) == []


def test_restore_brings_its_key_to_a_machine_where_init_has_run(
    installed: DataFolder, tmp_path: Path
) -> None:
    machine = create_tables(tmp_path / "new")
    machine.succeed(INIT)
    first_key = machine.key_file.read_text()
    restore = f"db restore {installed.path}/backup.db --yes"
    assert "--key-file" in machine.refuse(restore)
    (machine.path / "wrong.key").write_text(OTHER_KEY)
    assert "--key-file is wrong" in machine.refuse(f"{restore} --key-file wrong.key")

    (machine.path / "saved.key").write_text(f"{SECRET_KEY}\n")
    result = json.loads(machine.run(f"{restore} --key-file saved.key --json").stdout)
    assert "worker" in machine.succeed("agent list")
    old_database, old_key = Path(result["replaced"]), Path(result["replaced_key"])
    assert (old_key.parent, old_key.read_text()) == (old_database.parent, first_key)
    assert [file.stat().st_mode & 0o077 for file in (machine.key_file, old_key)] == [0, 0]


@pytest.mark.parametrize("real_database", ["instance/restante.db", "elsewhere.db"])
@pytest.mark.parametrize("trial_database", ["", "instance/trial.db", "trial/trial.db"])
def test_trial_restore_leaves_the_real_instance_folder_alone(
    installed: DataFolder, real_database: str, trial_database: str
) -> None:
    installed.database_file.rename(installed.path / real_database)
    installed.write_key(OTHER_KEY)
    (installed.path / "old.key").write_text(SECRET_KEY)
    url = trial_database and f"sqlite:///{installed.path / trial_database}"
    output = installed.refuse("db restore backup.db --key-file old.key --trial --yes", url=url)
    assert "empty folder" in output


def test_trial_can_be_repeated_in_its_own_folder(installed: DataFolder, tmp_path: Path) -> None:
    (installed.path / "old.key").write_text(SECRET_KEY)
    words = f"db restore {installed.path}/backup.db --key-file {installed.path}/old.key --trial"
    DataFolder(tmp_path).succeed(words)
    DataFolder(tmp_path).succeed(f"{words} --yes")


def test_restore_to_another_file_asks_before_it_replaces_the_key(installed: DataFolder) -> None:
    installed.write_key(OTHER_KEY)
    (installed.path / "old.key").write_text(SECRET_KEY)
    url = f"sqlite:///{installed.path}/other.db"
    result = installed.run("db restore backup.db --key-file old.key", url=url)
    assert (result.returncode > 0, "secret.key" in result.stderr) == (True, True)
    assert installed.key_file.read_text() == OTHER_KEY


def test_restore_says_that_the_variable_hides_the_restored_key(installed: DataFolder) -> None:
    (installed.path / "saved.key").write_text(SECRET_KEY)
    restore = "db restore backup.db --yes --key-file saved.key"
    assert "Unset" not in installed.succeed(restore, SECRET_KEY)
    assert not installed.key_file.exists()
    assert "Unset the variable" in installed.succeed(restore, OTHER_KEY)
    installed.succeed("agent list")


@pytest.mark.parametrize(
    ("option", "key", "previous"),
    [
        ("--key-file old.key", "", SECRET_KEY),
        ("--key-file old.key", OTHER_KEY, SECRET_KEY),
        ("--key-file old.key", SECRET_KEY, ""),
        ("", "", SECRET_KEY),
    ],
    ids=["previous", "both-variables", "variable", "no-option"],
)
def test_restore_installs_a_key_that_only_this_shell_has(
    installed: DataFolder, option: str, key: str, previous: str
) -> None:
    installed.write_key(OTHER_KEY)
    (installed.path / "old.key").write_text(SECRET_KEY)

    output = installed.succeed(f"db restore backup.db --yes {option}", key, previous)

    assert "worker" in installed.succeed("agent list")
    assert installed.key_file.with_name("secret.key.replaced-1").read_text() == OTHER_KEY
    assert "will not start" not in output


def test_restore_keeps_a_key_file_that_fits(installed: DataFolder) -> None:
    installed.write_key(SECRET_KEY)
    for option in "", "--key-file instance/secret.key":
        output = installed.succeed(f"db restore backup.db --yes {option}", previous=OTHER_KEY)
        assert "secret.key" not in output


def test_restore_says_that_the_backup_needs_the_previous_variable(installed: DataFolder) -> None:
    output = installed.succeed("db restore backup.db --yes", OTHER_KEY, SECRET_KEY)
    assert "secrets rotate" in output
    assert not installed.key_file.exists()


def test_reset_refuses_a_key_that_works(installed: DataFolder) -> None:
    assert "nothing to reset" in installed.refuse("secrets reset --yes", SECRET_KEY)


def test_reset_says_what_it_deletes_and_needs_a_confirmation(installed: DataFolder) -> None:
    installed.succeed(CREATE_SOURCE, SECRET_KEY)
    before = installed.read_files()
    result = installed.run("secrets reset")
    assert result.returncode == 1
    assert "server keys: 1\n  source secrets: 1\n" in result.stderr
    assert "--yes" in result.stderr
    assert before.items() <= installed.read_files().items()
    assert not installed.key_file.exists()


def test_reset_refuses_while_another_program_has_the_database_open(installed: DataFolder) -> None:
    with closing(sqlite3.connect(installed.database_file)) as wsgi_server:
        wsgi_server.execute("SELECT 1 FROM restante_tenant").fetchall()
        assert "Another program" in installed.run("secrets reset --yes").stderr
    installed.check_server_key(SECRET_KEY)


def test_instance_files_may_have_a_byte_order_mark(tmp_path: Path) -> None:
    folder = create_tables(tmp_path)
    folder.write_key(SECRET_KEY)
    folder.succeed(f"{INIT} --url https://example.com")
    for file in folder.key_file, folder.key_file.with_name(PUBLIC_URL_FILE):
        file.write_text(file.read_text(), "utf-8-sig")

    assert "https://example.com" in folder.succeed("agent create --name new")
