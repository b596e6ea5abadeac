"""Fixtures for the server under attack and its clients."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from sqlalchemy import Engine

from tests.end_to_end.attacks.target_server import Attacker, TargetServer, TargetTenant
from tests.support.databases.per_worker import create_migrated, empty_tables
from tests.support.serving import LiveServer
from tests.support.world import open_world


@pytest.fixture(scope="package")
def real_server(backend: str, worker_folder: Path, worker_name: str) -> Iterator[LiveServer]:
    """Start one `restante serve` for all attacks that need it."""
    url = create_migrated(backend, f"restante_{worker_name}_attacks", worker_folder)
    with LiveServer.in_folder(worker_folder / f"attacks-{backend}", url, workers=2) as served:
        yield served


@pytest.fixture
def target_server(
    request: pytest.FixtureRequest, tables_on: Callable[[str], tuple[str, Engine]]
) -> Iterator[TargetServer]:
    """Return `real_server` if the test uses it, and otherwise an application in this process.

    The application runs on SQLite, unless the test uses `backend`.
    """
    if "real_server" in request.fixturenames:
        served = request.getfixturevalue("real_server")
        yield TargetServer(served.url, served.database)
        return
    has_backend = "backend" in request.fixturenames
    url, engine = tables_on(request.getfixturevalue("backend") if has_backend else "sqlite")
    empty_tables(engine)
    with open_world(url, {"public_url": "http://127.0.0.1:8000"}, populate=False) as world:
        yield TargetServer(world.state.settings.public_url, world.state.database, world.app)


@pytest.fixture
def acme(target_server: TargetServer) -> TargetTenant:
    """A tenant with projects a and b."""
    return target_server.tenant()


@pytest.fixture
def alice(acme: TargetTenant) -> Attacker:
    """Return an agent with a token to read and claim in project a, at its own address."""
    return acme.agent().signed_in()


@pytest.fixture
def bob(acme: TargetTenant) -> Attacker:
    """Return a second agent of acme, which has no token yet."""
    return acme.agent()
