"""Run `restante` commands in the test's process."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

from click.testing import CliRunner, Result
from sqlalchemy import select

from restante.models.audit import AuditEntry
from restante_server.cli.main import main
from tests.support.world import World


@dataclass
class ServerCli:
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
