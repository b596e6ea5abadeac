"""Fill the search index with SQL, for more events than the background job could index in time."""

from __future__ import annotations

from sqlalchemy import Connection, text

from restante.storage.tables.search import KEY_BYTES

_PATHS = {"type": "$.type", "sender": "$.producer.name"}
_CONTENT = "restante_event_content c JOIN restante_inbox i USING (recipient_id)"


def index_with_sql(connection: Connection) -> None:
    """Index all events of a MySQL or MariaDB database, and commit. Their keys must be ASCII."""
    keys = (
        f"NULLIF(LEFT(LOWER({_field(f'$.{name}')}), {KEY_BYTES}), 'null')"
        for name in ("correlation_id", "ordering_key")
    )
    statements = [
        (
            "INSERT IGNORE INTO restante_search_entry SELECT a.event_id, i.tenant_id, recipient_id,"
            " sequence_number, a.project_id, a.available_at, IF(a.state < 4, 1, a.state),"
            f" {_hash('type')}, {_hash('sender')}, {', '.join(keys)} FROM {_CONTENT}"
            " JOIN restante_agent_inbox a USING (recipient_id, sequence_number)"
        ),
        *(
            f"INSERT IGNORE INTO restante_search_term SELECT STRAIGHT_JOIN e.tenant_id, '{kind}',"
            f" e.{kind}_hash, {_field(path)} FROM (SELECT MIN(event_id) AS event_id"
            f" FROM restante_search_entry GROUP BY {kind}_hash) examples"
            " JOIN restante_search_entry e USING (event_id)"
            " JOIN restante_event_content c USING (recipient_id, sequence_number)"
            for kind, path in _PATHS.items()
        ),
        "REPLACE INTO restante_search_mark SELECT recipient_id, head FROM restante_inbox",
    ]
    for statement in statements:
        connection.execute(text(statement))
    connection.commit()
    connection.execute(text("ANALYZE TABLE restante_search_entry, restante_search_mark")).all()


def _field(path: str) -> str:
    return f"JSON_UNQUOTE(JSON_EXTRACT(CONVERT(c.envelope USING utf8mb4), '{path}'))"


def _hash(kind: str) -> str:
    """Return `search_index.hash_term` as SQL."""
    value = f"CAST(CONCAT('{kind}:', {_field(_PATHS[kind])}) AS BINARY)"
    return f"UNHEX(LEFT(SHA2(CONCAT(i.tenant_id, {value}), 256), 16))"
