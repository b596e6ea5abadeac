"""The `application_database_url` fixture."""

from __future__ import annotations

import pytest
from sqlalchemy import NullPool, create_engine, inspect


@pytest.mark.parametrize("table", ["first", "second"])
def test_each_test_gets_a_database_without_tables(
    application_database_url: str, table: str
) -> None:
    with create_engine(application_database_url, poolclass=NullPool).begin() as connection:
        assert inspect(connection).get_table_names() == []
        connection.exec_driver_sql(f"CREATE TABLE {table}_table (id INTEGER)")
