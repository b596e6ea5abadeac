"""A malformed setting gives one sentence, and never a traceback."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from restante_agent.cli.main import main

VALID = {
    "RESTANTE_URL": "https://inbox.example",
    "RESTANTE_CLIENT_ID": "agt_1",
    "RESTANTE_CLIENT_SECRET": "hunter2",
}


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        *(
            ("RESTANTE_URL", url, "is not a base URL")
            for url in ("http://[::1", "https://a:99999", "https://a b", "https://a..b", "a:8000")
        ),
        ("RESTANTE_URL", "ftp://user:hunter2@a", "must not contain a user name"),
        ("RESTANTE_CLIENT_ID", "agt_1\r", "RESTANTE_CLIENT_ID"),
        ("RESTANTE_CLIENT_SECRET", "hunter2\n", "RESTANTE_CLIENT_SECRET"),
        ("RESTANTE_STATE_DIR", "/dev/null/state", "Set RESTANTE_STATE_DIR"),
        ("RESTANTE_CA_FILE", "/", "RESTANTE_CA_FILE is '/', which cannot be read"),
    ],
)
def test_malformed_variable_is_refused(name: str, value: str, message: str) -> None:
    result = CliRunner(env={**VALID, name: value}).invoke(main, ["listen", "--print"])
    assert result.exit_code == 2
    assert message in result.stderr
    assert "hunter2" not in result.output
