"""Test the lookup of accounts by the names that lists show."""

from __future__ import annotations

import pytest

from restante.accounts.names import list_ids_by_name
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import enroll_tenant


@pytest.mark.all_databases
def test_name_that_is_not_ascii_is_looked_up(database: TestDatabase) -> None:
    """MySQL refuses to compare such text with the column of slugs."""
    tenant = enroll_tenant(database, "main")
    assert database.run(lambda session: list_ids_by_name(session, tenant.id, "main"))
    assert database.run(lambda session: list_ids_by_name(session, tenant.id, "Zoë")) == []
