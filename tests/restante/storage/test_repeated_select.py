"""Run one SELECT for many sets of values."""

from __future__ import annotations

from sqlalchemy import bindparam, literal, select, union_all

from restante.storage.repeated_select import MAX_UNION_PARTS, RepeatedSelect
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import statements_of


def test_each_set_of_values_has_its_own_limit(database: TestDatabase) -> None:
    number = union_all(*(select(literal(n).label("n")) for n in range(3))).subquery().c.n
    query = RepeatedSelect(
        select(number).where(number < bindparam("below")).order_by(number.desc()).limit(2)
    )
    values = [{"below": below} for below in (3, 0, 1)] * MAX_UNION_PARTS
    with statements_of(database.engine) as statements:
        found = database.run(lambda s: query.rows_for_each(s, values))
        assert database.run(lambda s: query.rows_for_each(s, [])) == []
    assert [{row.n for row in rows} for rows in found] == [{1, 2}, set(), {0}] * MAX_UNION_PARTS
    expected = len(values) if database.dialect == "sqlite" else 3
    assert sum("UNION" in sql for sql in statements) == expected
