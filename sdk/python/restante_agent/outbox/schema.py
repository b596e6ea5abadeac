"""The outbox's tables, and the SQL that differs between the supported databases.

An application sets only `idempotency_key` and `publication`. The other columns belong to the relay:

- `queue` is empty for a new row and NULL for a sent row. A row that waits for a full inbox has the
  name of a side queue.
- `ordering_hash` is the hash of the ordering key while the row is in a side queue.
- `leased_until` on the first row of a queue tells relays to leave that queue alone until then.

`publication` is text, because JSON column types rewrite numbers and reorder members. The key's
length is a CHECK, because VARCHAR(128) can truncate a longer key silently.
"""

from __future__ import annotations

from dataclasses import dataclass

from restante_agent.errors import ConfigurationError

OUTBOX = "restante_outbox"
POISON = "restante_outbox_poison"
IS_UNRESOLVED = "replayed_at IS NULL AND dismissed_at IS NULL"
"""The condition for poison rows that still need an operator."""
MAX_KEY_LENGTH = 128
INSTALL_HINT = "Run `pip install 'restante-agent[outbox]'` in this environment."
URL_FORMAT = (
    "Use postgresql://user:password@host/name, mysql://user:password@host/name or "
    "sqlite:///path, and percent-encode special characters in the password."
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Dialect:
    """The column types and SQL expressions of one kind of database.

    Attributes:
        driver: SQLAlchemy's name for the database and the driver that the relay uses.
        now: The current time in UTC, by the database's clock.
        later: The time `:seconds` after `now`.
        size: The length of `publication` in bytes.
        raw: The bytes of the text column `{}`, without conversion to UTF-8.
        begin: The statements that start a transaction.

    """

    name: str
    driver: str
    id_type: str
    key_type: str
    hash_type: str
    text_type: str
    time_type: str
    length_function: str = "CHAR_LENGTH"
    table_options: str = ""
    now: str
    later: str
    size: str = "OCTET_LENGTH(publication)"
    raw: str
    begin: tuple[str, ...]


STALLED_TRANSACTION_SECONDS = 5
"""After this time, the database ends the transaction of a relay that has frozen."""

POSTGRESQL = Dialect(
    name="postgresql",
    driver="postgresql+psycopg",
    id_type="BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY",
    key_type='TEXT COLLATE "C"',
    hash_type='TEXT COLLATE "C"',
    text_type="TEXT",
    time_type="TIMESTAMPTZ",
    now="statement_timestamp()",
    later="statement_timestamp() + make_interval(secs => :seconds)",
    raw="convert_to({}, getdatabaseencoding())",
    begin=(
        "BEGIN ISOLATION LEVEL READ COMMITTED",
        f"SET LOCAL idle_in_transaction_session_timeout = '{STALLED_TRANSACTION_SECONDS}s'",
    ),
)
MYSQL = Dialect(
    name="mysql",
    driver="mysql+pymysql",
    id_type="BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY",
    # utf8mb4_bin ignores trailing spaces. MySQL runs the first comment, and MariaDB the second.
    key_type="VARCHAR(191) /*!80017 COLLATE utf8mb4_0900_bin */ /*M! COLLATE utf8mb4_nopad_bin */",
    hash_type="VARCHAR(32)",
    text_type="LONGTEXT",
    time_type="DATETIME(6)",
    table_options=" ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin",
    now="UTC_TIMESTAMP(6)",
    later="UTC_TIMESTAMP(6) + INTERVAL ROUND(:seconds * 1000000) MICROSECOND",
    raw="CAST({} AS BINARY)",
    begin=("BEGIN",),
)
SQLITE = Dialect(
    name="sqlite",
    driver="sqlite+pysqlite",
    id_type="INTEGER PRIMARY KEY AUTOINCREMENT",  # Without AUTOINCREMENT, ids can be reused.
    key_type="TEXT",
    hash_type="TEXT",
    text_type="TEXT",
    time_type="TEXT",
    length_function="LENGTH",
    now="strftime('%Y-%m-%d %H:%M:%f', 'now')",
    later="strftime('%Y-%m-%d %H:%M:%f', julianday('now') + :seconds / 86400.0)",
    size="LENGTH(CAST(publication AS BLOB))",
    raw="CAST({} AS BLOB)",
    begin=("BEGIN IMMEDIATE",),
)
_BY_SCHEME = {
    **dict.fromkeys(("postgresql", "postgres", "postgis", "pgsql", "psql"), POSTGRESQL),
    **dict.fromkeys(("mysql", "mysql2", "mariadb", "trilogy"), MYSQL),
    **dict.fromkeys(("sqlite", "sqlite3", "file"), SQLITE),
}


def get_dialect(url: str) -> Dialect:
    """Return the dialect of a database URL. Any `+driver` in its scheme is ignored.

    Raises:
        ConfigurationError: The scheme is unknown. The message does not repeat the URL.

    """
    scheme = url.lower().removeprefix("jdbc:").partition(":")[0].partition("+")[0]
    if scheme not in _BY_SCHEME:
        raise ConfigurationError(f"The database URL has no supported scheme. {URL_FORMAT}")
    return _BY_SCHEME[scheme]


def build_ddl(dialect: Dialect) -> dict[str, list[str]]:
    """Return the statements that create each table, by table name. They can be run repeatedly."""
    created_at = f"{dialect.time_type} NOT NULL DEFAULT ({dialect.now})"
    key_length = f"{dialect.length_function}(idempotency_key)"
    outbox = [
        f"id {dialect.id_type}",
        f"idempotency_key {dialect.key_type} NOT NULL",
        f"publication {dialect.text_type} NOT NULL",
        f"created_at {created_at}",
        f"sent_at {dialect.time_type}",
        f"queue {dialect.hash_type} DEFAULT ''",
        f"ordering_hash {dialect.hash_type}",
        f"leased_until {dialect.time_type}",
        f"CONSTRAINT {OUTBOX}_key UNIQUE (idempotency_key)",
        f"CONSTRAINT {OUTBOX}_key_length CHECK ({key_length} BETWEEN 1 AND {MAX_KEY_LENGTH})",
    ]
    poison = [
        f"id {dialect.id_type}",
        "outbox_id BIGINT NOT NULL",
        f"idempotency_key {dialect.key_type} NOT NULL",
        f"publication {dialect.text_type} NOT NULL",
        f"created_at {dialect.time_type} NOT NULL",
        f"failed_at {created_at}",
        "status INTEGER NOT NULL",
        f"error {dialect.text_type} NOT NULL",
        f"replayed_at {dialect.time_type}",
        f"dismissed_at {dialect.time_type}",
    ]
    outbox_indexes = [("queue", "id"), ("ordering_hash", "id"), ("sent_at",)]
    return {
        OUTBOX: _build_table(dialect, OUTBOX, outbox, outbox_indexes),
        POISON: _build_table(dialect, POISON, poison, []),
    }


def _build_table(
    dialect: Dialect, table: str, columns: list[str], indexes: list[tuple[str, ...]]
) -> list[str]:
    statements = []
    for index in indexes:
        name, keys = f"{table}_{index[0]}", ", ".join(index)
        if dialect is MYSQL:  # It has neither partial indexes nor CREATE INDEX IF NOT EXISTS.
            columns = [*columns, f"INDEX {name} ({keys})"]
        else:
            statements.append(
                f"CREATE INDEX IF NOT EXISTS {name} ON {table} ({keys}) WHERE {index[0]} IS NOT NULL"
            )
    body = ",\n    ".join(columns)
    return [
        f"CREATE TABLE IF NOT EXISTS {table} (\n    {body}\n){dialect.table_options}",
        *statements,
    ]
