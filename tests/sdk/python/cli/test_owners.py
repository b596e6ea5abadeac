"""After a command under sudo, errors name the files' owner and a remedy, before any work is done."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from restante_agent._internal.state_directory import state_directory
from restante_agent.auth.store import SavedLogin, StoredTokens
from restante_agent.cli.main import main
from restante_agent.errors import ConfigurationError
from restante_agent.worker.journal import Journal
from tests.sdk.python.fake_responses import AGENT
from tests.support.owners import USER_ID, give_to_root

URL = "http://127.0.0.1:1"
"""No server listens here, so a command that sends a request fails with another error."""


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a home folder with the state directory of an agent."""
    monkeypatch.setenv("RESTANTE_URL", URL)
    monkeypatch.setenv("RESTANTE_STATE_DIR", str(tmp_path / ".local/state"))
    monkeypatch.setattr("restante_agent.cli.listen.log_to_stderr", lambda _: None)
    state_directory(URL, AGENT).mkdir(parents=True, mode=0o700)
    return tmp_path


def run_failing(*words: str, **variables: str) -> str:
    result = CliRunner().invoke(main, words, env=variables)
    assert result.exit_code == 2, result.output
    return " ".join(result.output.split())


def assert_names_owner_and_remedy(message: str, path: Path, folder: Path | None = None) -> None:
    assert f"{path} belongs to root" in message
    assert f"`sudo chown -R {USER_ID} {folder or path}`" in message


@pytest.mark.parametrize("options", [("--agent", AGENT), ("--agent", "reviewer"), ()])
@pytest.mark.parametrize("owned", ["first folder", "agent's folder", "lock"])
def test_login_stops_before_it_asks_for_approval(
    home: Path, monkeypatch: pytest.MonkeyPatch, options: tuple[str, ...], owned: str
) -> None:
    directory = state_directory(URL, AGENT)
    (lock := directory / "login.lock").touch()
    path = {"first folder": home / ".local", "agent's folder": directory, "lock": lock}[owned]
    give_to_root(monkeypatch, path)
    assert_names_owner_and_remedy(
        run_failing("login", *options), path, directory if owned == "lock" else None
    )


def test_login_as_root_says_to_leave_out_sudo(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    give_to_root(monkeypatch)
    monkeypatch.setattr("os.geteuid", lambda: 0)
    message = run_failing("login", "--agent", AGENT)
    assert f"belongs to {USER_ID}" in message
    assert "without sudo" in message


def test_login_ignores_the_folder_of_another_agent(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    give_to_root(monkeypatch, state_directory(URL, AGENT))
    result = CliRunner().invoke(main, ["login", "--agent", "agt_other"])
    assert "No response from" in result.output


def test_error_never_advises_to_take_over_a_system_folder(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    give_to_root(monkeypatch, Path("/"))
    message = run_failing("login", "--state-dir", str(home / "missing"))
    assert f"{home} belongs to root" in message
    assert "chown" not in message
    assert "RESTANTE_STATE_DIR" in message


def test_listener_stops_before_it_claims(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = state_directory(URL, AGENT)
    (directory / "installation").touch()
    give_to_root(monkeypatch, directory / "installation")
    words = ("listen", "--print", "--until-empty", "--agent", AGENT)
    message = run_failing(*words, RESTANTE_CLIENT_SECRET="secret")
    assert_names_owner_and_remedy(message, directory / "installation", directory)


def test_command_names_the_folder_that_may_hide_a_login(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    give_to_root(monkeypatch, directory := state_directory(URL, AGENT))
    assert_names_owner_and_remedy(run_failing("stats"), directory)


def test_state_directory_may_be_a_string(home: Path) -> None:
    login = SavedLogin(URL, AGENT, environ={}, base=str(home))  # type: ignore[arg-type]  # People pass strings.
    assert f"--state-dir {home}" in login.describe_end()


def test_saved_login_of_root_is_named(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    login = SavedLogin(URL, AGENT, environ={})
    login.begin(StoredTokens("rstr_1", AGENT), use_keychain=False)
    give_to_root(monkeypatch, login.path)
    assert_names_owner_and_remedy(run_failing("stats"), login.path)


def test_environment_file_of_root_is_named(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def deny(*_: object) -> None:
        raise PermissionError(13, "Permission denied", str(file))

    (file := home / "agent.env").touch(0o600)
    give_to_root(monkeypatch, file)
    monkeypatch.setattr(Path, "read_text", deny)
    assert_names_owner_and_remedy(run_failing("listen", "--env-file", str(file)), file)


def test_journal_of_root_is_named(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = state_directory(URL, AGENT) / "reader.sqlite3"
    Journal(path).close()
    give_to_root(monkeypatch, path)
    with pytest.raises(ConfigurationError) as raised:
        Journal(path)
    assert_names_owner_and_remedy(str(raised.value), path, path.parent)
