"""Fixtures that start a dedicated server with custom settings."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server import migrate
from restante_server.app_root import MIGRATIONS
from tests.end_to_end.acceptance.deployment import Deployment
from tests.support.serving import LiveServer, copy_sqlite_template

Serve = Callable[..., LiveServer]
SetUp = Callable[..., Deployment]


def upgraded(url: str) -> Database:
    copy_sqlite_template(url)
    engine = make_engine(url)
    migrate.upgrade(engine, MIGRATIONS)
    return Database(engine)


@pytest.fixture
def deploy(
    migrated_database_url: str, backend: str, serve: Serve, tmp_path: Path
) -> Iterator[SetUp]:
    """Return a factory that serves an empty database with the given settings."""
    database = upgraded(migrated_database_url)
    deployments: list[Deployment] = []

    def set_up(workers: int = 1, **settings: str) -> Deployment:
        given = {"RESTANTE_INSTANCE": str(tmp_path / "instance"), **settings}
        workers = 1 if backend == "sqlite" else workers
        served = serve(migrated_database_url, workers=workers, settings=given)
        deployments.append(Deployment(database, served))
        return deployments[-1]

    yield set_up
    for made in deployments:
        made.close()
    database.engine.dispose()
