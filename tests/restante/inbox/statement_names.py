"""Name the statements of an inbox operation by their verb and table."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from restante.storage.transaction import Database
from tests.support.databases.statements import collect_statements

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
    with collect_statements(database.engine) as statements:
        call()
    return [_name_statement(statement) for statement in statements]


def _name_statement(statement: str) -> str:
    words = re.sub(r"^SET STATEMENT \S+ FOR ", "", statement).replace("`", "").split()
    if "restante_inbox.changed_at," in words and words[0] == "SELECT":
        return SUMMARY_QUERY
    table = next((word for word in words if word in TABLES), "")
    return f"{words[0]} {table}".strip()
