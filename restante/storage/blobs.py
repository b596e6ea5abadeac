"""Append to a binary column in SQL, without loading its value."""

from __future__ import annotations

from typing import Any

from sqlalchemy import LargeBinary
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.sql.compiler import SQLCompiler
from sqlalchemy.sql.functions import FunctionElement


class append_bytes(FunctionElement[bytes]):  # noqa: N801 - SQLAlchemy's convention for functions
    """The SQL expression `append_bytes(column, value)`. A column that is NULL counts as empty."""

    type = LargeBinary()
    inherit_cache = True


@compiles(append_bytes)
def _append_on_mysql(element: append_bytes, compiler: SQLCompiler, **options: Any) -> str:
    column, value = (compiler.process(clause, **options) for clause in element.clauses)
    return f"CONCAT(COALESCE({column}, X''), {value})"


@compiles(append_bytes, "sqlite")
def _append_on_sqlite(element: append_bytes, compiler: SQLCompiler, **options: Any) -> str:
    column, value = (compiler.process(clause, **options) for clause in element.clauses)
    return f"CAST(COALESCE({column}, X'') || {value} AS BLOB)"  # The operator returns text.
