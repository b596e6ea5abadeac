"""Fixtures for attack tests, which share one server per backend."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from testkit.serving import Served
from tests.attacks.target_server import Attacker, TargetServer, Tenant
from tests.attacks.wire import new_address
from tests.support.databases import create_migrated


@pytest.fixture(scope="package")
def target_server(backend: str, worker_folder: Path, worker_name: str) -> Iterator[TargetServer]:
    url = create_migrated(backend, f"restante_{worker_name}_attacks", worker_folder)
    engine = make_engine(url)
    log = worker_folder / f"attacks-{backend}.log"
    folder = worker_folder / f"attacks-{backend}"
    served = Served(
        url,
        log=log,
        workers=1 if backend == "sqlite" else 2,
        settings={"RESTANTE_INSTANCE": str(folder)},
    )
    try:
        served.wait_until_ready()
        yield TargetServer(served, Database(engine), log)
    finally:
        served.process.kill_group()
        engine.dispose()


@pytest.fixture
def acme(target_server: TargetServer) -> Tenant:
    """A tenant with projects a and b."""
    return target_server.tenant()


@pytest.fixture
def alice(acme: Tenant) -> Attacker:
    """Return an agent with a token to read and claim in project a, at its own address."""
    one = acme.agent()
    one.address = new_address()
    return one.signed_in()
