"""Run a bounded query for every item of a list, in one statement.

Unlike with IN, each item keeps its own LIMIT and index range. MariaDB has no LATERAL.
SQLite has no round trips to save, so it runs the query once for each item.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from sqlalchemy import BindParameter, Executable, literal, union_all
from sqlalchemy.orm import Session
from sqlalchemy.sql.visitors import cloned_traverse

from restante.models.types import AnySelect

MAX_UNION_PARTS = 128
"""The number of SELECTs at which a UNION is split."""

Values = Mapping[str, Any]


class RepeatedSelect:
    """A SELECT of columns with named parameters, which is repeated in a UNION ALL."""

    def __init__(self, query: AnySelect) -> None:
        self._query = query
        self._get_union = cache(self._build_union)

    def rows_for_each(self, session: Session, value_sets: Sequence[Values]) -> list[list[Any]]:
        """Return a list of rows for each set of values. The rows of a list are in no particular order."""
        if (connection := session.connection()).dialect.name == "sqlite":
            return [list(connection.execute(self._query, values)) for values in value_sets]
        found: list[list[Any]] = [[] for _ in value_sets]
        for start in range(0, len(value_sets), MAX_UNION_PARTS):
            parts = value_sets[start : start + MAX_UNION_PARTS]
            # Only powers of two are compiled. The spare parts search for NULL, and so read nothing.
            size = 1 << (len(parts) - 1).bit_length()
            spare = {name: 0 if isinstance(v, int) else None for name, v in parts[0].items()}
            padded = enumerate([*parts, *[spare] * (size - len(parts))])
            values = {f"{name}__{i}": v for i, part in padded for name, v in part.items()}
            for row in connection.execute(self._get_union(size), values):
                if row.part < len(parts):
                    found[start + row.part].append(row)
        return found

    def _build_union(self, size: int) -> Executable:
        return union_all(*map(self._build_part, range(size)))

    def _build_part(self, number: int) -> AnySelect:
        def rename(parameter: BindParameter[Any]) -> None:
            if parameter.required:
                parameter.key = f"{parameter.key}__{number}"

        query = cloned_traverse(self._query, {}, {"bindparam": rename})
        return query.add_columns(literal(number).label("part"))
