"""Record the SQL statements that an engine sends."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from sqlalchemy import Engine, event

from restante.storage.mysql.batch import SEPARATOR


@contextmanager
def collect_statements(engine: Engine) -> Iterator[list[str]]:
    """Collect the statements of the block, without BEGIN and COMMIT."""
    seen: list[str] = []

    def note(_connection: object, _cursor: object, statement: str, *_rest: object) -> None:
        if not statement.startswith("BEGIN"):  # SQLite sends it as an ordinary statement.
            seen.extend(statement.split(SEPARATOR))

    event.listen(engine, "before_cursor_execute", note)
    try:
        yield seen
    finally:
        event.remove(engine, "before_cursor_execute", note)
