"""Test `restante init`, and that later commands need neither settings nor `--tenant`."""

from __future__ import annotations

import errno
import json
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import click
import pytest
from click.testing import CliRunner, Result

from restante_server import config
from restante_server.cli.main import main
from restante_server.cli.serve import load_serve_settings
from tests.docs.command_words import walk_commands
from tests.support.serving import SECRET_KEY

URL = "https://inbox.example.com"
INIT = f"init --email ada@example.com --url {URL}"


@pytest.fixture(autouse=True)
def empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in config.Settings.model_fields:
        monkeypatch.delenv(config.PREFIX + name.upper(), raising=False)
    monkeypatch.chdir(tmp_path)


def run(words: str) -> Result:
    return CliRunner().invoke(main, [*words.split(), "--json"], catch_exceptions=False)


def succeed(words: str) -> Any:
    result = run(words)
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


def read_state() -> list[object]:
    settings = config.load_settings()
    lists = [succeed(f"{group} list") for group in ("tenant", "project", "member")]
    return [settings.public_url, settings.secret_keys, *lists]


def test_init_sets_up_the_current_folder(monkeypatch: pytest.MonkeyPatch) -> None:
    assert succeed(f"{INIT}/ --tenant acme")["url"].startswith(f"{URL}/sign-in/")
    (tenant,) = succeed("tenant list")["tenants"]
    assert (tenant["name"], tenant["require_signatures"]) == ("acme", True)
    (project,) = succeed("project list")["projects"]
    assert (project["slug"], project["keep_payload_seconds"]) == ("main", 7 * 86_400)
    (admin,) = succeed("member list")["members"]
    assert (admin["email"], admin["role"]) == ("ada@example.com", "tenant_admin")
    assert not [file for file in Path("instance").iterdir() if file.stat().st_mode & 0o077]
    assert load_serve_settings("192.0.2.1", None)[0].public_url == URL
    monkeypatch.setenv("RESTANTE_PUBLIC_URL", "https://other.example.com")
    assert config.load_settings().public_url == "https://other.example.com"


@pytest.mark.parametrize(
    "words",
    [
        "db backup nightly.db",
        "db copy --to sqlite:///copy.db",
        "tenant list",
        "audit verify",
        "keys rotate",
        "secrets rotate",
        "maintain --once",
        "serve",
    ],
)
def test_command_in_the_wrong_folder_fails_and_creates_nothing(words: str, tmp_path: Path) -> None:
    """A new secret key would be mistaken for the saved one when a backup is restored there."""
    result = run(words)
    assert result.exit_code == 1
    assert f"There is no database at {tmp_path}" in result.output
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("words", ["doctor", "egress check https://127.0.0.1/"])
def test_check_in_the_wrong_folder_creates_nothing(words: str, tmp_path: Path) -> None:
    assert run(words).exit_code == 1
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("words", ["doctor", "serve", "tenant list"])
def test_unreadable_folder_is_not_reported_as_a_missing_database(
    words: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:  # A folder's mode would not stop root.
        patch.setattr(Path, "exists", Mock(side_effect=PermissionError(errno.EACCES, "Denied")))
        result = run(words)
    assert result.exit_code == 1
    assert "but must be a folder" in result.output


def test_repeated_init_changes_nothing_whatever_its_arguments() -> None:
    first, before = succeed(f"{INIT} --tenant acme"), read_state()
    for words in (f"{INIT} --tenant acme", "init --email ADA@example.com"):
        again = succeed(words)
        assert again["url"].startswith(URL)
        assert again["url"] != first["url"]
        assert not again["created"]
    for option, remedy in (
        ("--email bob@example.com", "restante member invite"),
        ("--tenant other", "restante tenant create"),
        ("--url https://other.example.com", config.PUBLIC_URL_FILE),
    ):
        result = run(f"{INIT} {option}")
        assert (result.exit_code, result.stdout) == (1, "")
        assert remedy in result.stderr
    assert read_state() == before
    succeed("member disable --email ada@example.com")
    assert "disabled" in run(INIT).stderr


@pytest.mark.parametrize("step", ["create_link", "write_private"])
def test_interrupted_init_can_be_repeated(step: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(f"restante_server.cli.init.{step}", Mock(side_effect=KeyboardInterrupt))
        assert run(INIT).exit_code == 1
    assert succeed(INIT)["url"].startswith(URL)
    assert [tenant["projects"] for tenant in succeed("tenant list")["tenants"]] == [1]


@pytest.mark.parametrize("option", ["--email=ada", "--url=http://example.com", "--tenant="])
def test_invalid_option_is_named_and_creates_nothing(option: str) -> None:
    assert option.partition("=")[0] in run(f"{INIT} {option}").stderr
    assert not Path("instance").exists()


def test_init_uses_the_configured_database(
    migrated_database_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RESTANTE_DATABASE_URL", migrated_database_url)
    monkeypatch.setenv("RESTANTE_SECRET_KEY", SECRET_KEY)
    assert "restante init" in run("agent list").stderr
    assert [succeed(INIT)["created"] for _ in range(2)] == [True, False]
    assert config.load_settings().public_url == URL


def test_local_url_and_port_follow_each_other() -> None:
    succeed("init --email ada@example.com")
    assert load_serve_settings("127.0.0.1", 9000)[0].public_url == "http://127.0.0.1:9000"
    file = Path("instance", config.PUBLIC_URL_FILE)
    for url, port in (("http://localhost:9000", 9000), ("https://localhost:8443", 8000)):
        file.write_text(url)
        assert load_serve_settings("127.0.0.1", None)[1] == port
    file.write_text("inbox.example.com")
    assert f"{file} is not a valid URL" in run("agent list").stderr


def test_tenant_is_optional_until_there_are_two() -> None:
    commands = (
        "agent create --name packer --grant agent:main:claim",
        "agent disable packer",
        "source list",
        "quarantine list",
        "member invite --email bob@example.com --role operator",
        "member list",
    )
    succeed(INIT)
    for words in commands:
        succeed(words)
    succeed("tenant create other")
    for words in commands:
        result = run(words)
        assert result.exit_code == 2
        assert "--tenant" in result.stderr


def test_no_command_requires_the_tenant_option() -> None:
    for name, command in walk_commands("restante", main):
        options = [option for option in command.params if isinstance(option, click.Option)]
        assert not any(option.required and "--tenant" in option.opts for option in options), name


def test_installed_service_is_not_told_to_run_serve(tmp_path: Path) -> None:
    installed = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    assert "restante serve" in CliRunner().invoke(main, INIT).output
    output = CliRunner().invoke(main, INIT, env=installed).output
    assert "/sign-in/" in output
    assert "restante serve" not in output
