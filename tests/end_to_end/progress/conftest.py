from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from tests.end_to_end.progress.endpoint import Endpoint
from tests.support.databases.per_worker import TestDatabase


@pytest.fixture
def endpoint(
    database: TestDatabase, stopped_clock: None, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Endpoint]:
    """Return a callback's endpoint. The jitter is the same in every run."""
    random.seed(0)
    yield Endpoint(database, monkeypatch)
    random.seed()
