"""Test the exit codes and hints that `restante-agent` gives for errors."""

from __future__ import annotations

import pytest

from restante_agent.cli.options import Connection
from restante_agent.cli.output import exit_with_error, get_exit_code
from restante_agent.errors import InvalidClient, Problem, QuotaExceeded, ValidationFailed


@pytest.mark.parametrize(("quota", "code"), [("stored_bytes", 3), ("requests_per_second", 6)])
def test_quota_exits_as_overloaded_only_if_a_retry_helps(quota: str, code: int) -> None:
    problem = Problem(slug="quota-exceeded", status=429, fields={"quota": quota})
    assert get_exit_code(QuotaExceeded(problem)) == code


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
