"""Test the exit codes and hints that `restante-agent` gives for errors."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from restante_agent.cli.options import Connection
from restante_agent.cli.output import exit_with_error
from restante_agent.errors import ConfigurationError, InvalidClient, Problem, ValidationFailed
from restante_agent.runner.listener.processes import check_command

pytestmark = pytest.mark.quick


def test_credentials_are_not_blamed_for_a_suspension() -> None:
    connection = Connection("http://localhost", "agt_1", "secret", None, None, as_json=False)
    assert not connection.suggest_fix(InvalidClient("invalid_client", "The tenant is suspended."))
    assert "disabled" in connection.suggest_fix(InvalidClient("invalid_client", ""))


def test_missing_type_names_the_option(capsys: pytest.CaptureFixture[str]) -> None:
    fields = {"errors": [{"pointer": "/type", "detail": "is required unless the payload has one."}]}
    error = ValidationFailed(Problem(slug="validation-error", status=422, fields=fields))
    with pytest.raises(SystemExit):
        exit_with_error(error, as_json=False)
    assert "--type" in capsys.readouterr().err


@pytest.mark.skipif(sys.platform == "win32", reason="Windows searches the current folder.")
def test_script_that_cannot_start_gets_its_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("handle").touch()
    with pytest.raises(ConfigurationError, match=r"Use \./handle"):
        check_command(["handle"])
    with pytest.raises(ConfigurationError, match=r"chmod \+x \./handle"):
        check_command(["./handle"])


def test_secret_of_another_client_is_named_as_the_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RESTANTE_CLIENT_ID", "agt_demo")
    connection = Connection(
        "https://inbox.example", "reviewer", "secret", None, None, as_json=False
    )
    advice = connection.suggest_fix(InvalidClient("invalid_client", ""))
    assert "unset RESTANTE_CLIENT_SECRET" in advice


def test_secret_with_a_name_that_has_no_login_gets_both_remedies(tmp_path: Path) -> None:
    connection = Connection("https://inbox.example", "reviewer", "secret", None, tmp_path)
    with pytest.raises(ConfigurationError, match=r"omit --agent.*restante-agent login"):
        connection.open_client()
