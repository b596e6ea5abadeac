"""A fixture that runs `restante` in the test's process, next to an application on its database."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from sqlalchemy import select

from restante.models.audit import AuditEntry
from restante.operations import epochs
from restante_server.cli.main import main
from tests.support.serving import SECRET_KEY
from tests.support.world import World, open_world


@dataclass
class Cli:
    """Runs commands, which are given as one string of words and optional further arguments."""

    world: World

    def run(self, words: str, *arguments: str) -> Result:
        return CliRunner().invoke(main, [*words.split(), *arguments], catch_exceptions=False)

    def json(self, words: str, *arguments: str, status: int = 0) -> dict[str, Any]:
        result = self.run(words, *arguments, "--json")
        assert result.exit_code == status, result.output
        return dict(json.loads(result.stdout))

    def error(self, words: str, *arguments: str) -> str:
        """Run a command that must fail, and return its one line of error."""
        result = self.run(words, *arguments, "--json")
        assert (result.exit_code, result.stdout) == (1, ""), result.output
        (line,) = result.stderr.splitlines()
        return line

    def list_audited(self) -> list[str]:
        """Return the actions that commands have written to the tenant's audit log."""
        query = select(AuditEntry.action).filter_by(
            chain_id=self.world.tenants["acme"], actor_kind="command"
        )
        ordered = query.order_by(AuditEntry.number)
        return self.world.state.database.run(
            lambda session: list(session.execute(ordered).scalars())
        )


@pytest.fixture
def cli(
    migrated_database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Cli]:
    monkeypatch.setenv("RESTANTE_DATABASE_URL", migrated_database_url)
    monkeypatch.setenv("RESTANTE_INSTANCE", str(tmp_path))
    monkeypatch.setenv("RESTANTE_SECRET_KEY", SECRET_KEY)
    with open_world(migrated_database_url, {}) as world:
        world.state.database.run(epochs.current)  # Emptying the tables deleted this row.
        yield Cli(world)
