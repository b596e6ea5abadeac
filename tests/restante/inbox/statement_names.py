"""Name the statements of an inbox operation by their verb and table."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from sqlalchemy import event

from restante.storage.mysql.batch import SEPARATOR
from restante.storage.transaction import Database

TABLES = {
    *(
        "restante_agent_inbox",
        "restante_event_content",
        "restante_inbox",
        "restante_ordering_key",
        "restante_blocked_event",
        "restante_notification",
    ),
    *("restante_queue_entry", "restante_lease_entry", "restante_timer_entry"),
    *("restante_principal", "restante_publication_key", "restante_claim_record"),
}
SUMMARY_QUERY = "summary"


def record_statements(database: Database, call: Callable[[], Any]) -> list[str]:
    """Return the verb and table of each statement that the call sends."""
    statements: list[str] = []

    def hear(_connection: object, _cursor: object, sql: str, *_rest: object) -> None:
        for statement in sql.split(SEPARATOR):
            note(statement)

    def note(statement: str) -> None:
        words = re.sub(r"^SET STATEMENT \S+ FOR ", "", statement).replace("`", "").split()
        if "restante_inbox.changed_at," in words and words[0] == "SELECT":
            statements.append(SUMMARY_QUERY)
            return
        if words[0] == "BEGIN":  # SQLite sends BEGIN as an ordinary statement.
            return
        table = next((w for w in words if w in TABLES), "")
        statements.append(f"{words[0]} {table}".strip())

    event.listen(database.engine, "before_cursor_execute", hear)
    try:
        call()
    finally:
        event.remove(database.engine, "before_cursor_execute", hear)
    return statements
