"""Fixtures that start a dedicated server with custom settings."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.deployment import Deploy, Deployment
from tests.support.serving import Serve


@pytest.fixture
def deploy(
    migrated_database_url: str, backend: str, serve: Serve, tmp_path: Path
) -> Iterator[Deploy]:
    """Return a factory that serves an empty database with the given settings."""
    deployments: list[Deployment] = []

    def set_up(workers: int = 1, **settings: str) -> Deployment:
        given = {"RESTANTE_INSTANCE": str(tmp_path / "instance"), **settings}
        workers = 1 if backend == "sqlite" else workers
        served = serve(migrated_database_url, workers=workers, settings=given)
        deployments.append(Deployment(served))
        return deployments[-1]

    yield set_up
    for made in deployments:
        made.close()
