"""A fixture that runs `restante` in the test's process, next to an application on its database."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from restante.operations import epochs
from tests.blueprints.support.past_jobs import Jobs
from tests.restante_server.cli.runner import ServerCli
from tests.support.serving import SECRET_KEY
from tests.support.world import open_world


@pytest.fixture
def cli(
    migrated_database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[ServerCli]:
    monkeypatch.setenv("RESTANTE_DATABASE_URL", migrated_database_url)
    monkeypatch.setenv("RESTANTE_INSTANCE", str(tmp_path))
    monkeypatch.setenv("RESTANTE_SECRET_KEY", SECRET_KEY)
    with open_world(migrated_database_url, {}) as world:
        world.state.database.run(epochs.current)  # Emptying the tables deleted this row.
        yield ServerCli(world)


@pytest.fixture
def jobs(cli: ServerCli) -> Jobs:
    return Jobs.create(cli.world)
