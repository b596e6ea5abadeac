"""Fixtures for the tests of operations."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from sqlalchemy import Engine

from tests.support.databases.per_worker import TestDatabase, empty_tables


@pytest.fixture
def sqlite_database(tables_on: Callable[[str], tuple[str, Engine]]) -> TestDatabase:
    """Return an empty SQLite database, for tests that do not depend on the backend."""
    url, engine = tables_on("sqlite")
    empty_tables(engine)
    return TestDatabase("sqlite", url, engine)
