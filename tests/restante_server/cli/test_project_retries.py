"""Test the options that set a project's retry defaults."""

from __future__ import annotations

from tests.restante_server.cli.runner import ServerCli

UPDATE = "project update --tenant acme main"


def test_retry_defaults_are_set_and_reset(cli: ServerCli) -> None:
    cli.json(f"{UPDATE} --max-attempts 3 --backoff 0.5 60")
    assert "is 9, but must be" in cli.error(f"{UPDATE} --backoff 9 1")
    project = cli.json("project list --tenant acme")["projects"][0]
    assert project["max_attempts"] == 3
    assert project["backoff"] == {"base_seconds": 0.5, "max_seconds": 60}
    project = cli.json(f"{UPDATE} --reset-retries")
    assert (project["max_attempts"], project["backoff"]) == (None, None)
