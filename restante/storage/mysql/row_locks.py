"""Test that a server's row locks exclude each other.

Some servers that speak MySQL's protocol accept a locking read, but take no lock. So do proxies that
send it to a replica. Claims and sequence numbers depend on these locks.

The test locks the row that holds the schema's revision, which no request locks, and writes nothing.
"""

from __future__ import annotations

from pymysql.constants import ER
from sqlalchemy import Connection, Engine, text
from sqlalchemy.exc import DBAPIError

from restante.storage import migrate
from restante.storage.failures import Refusal, classify, error_code
from restante.storage.upgrade import VERSION_TABLE

_CLAUSES_WITHOUT_WAIT = ("FOR UPDATE SKIP LOCKED", "FOR UPDATE NOWAIT")
# This is a join like those of `key_list`, because a server may lock rows only in simpler queries.
_SELECT_ROW = (
    "SELECT version_num FROM (SELECT :revision AS wanted UNION ALL SELECT '') AS listed"  # noqa: S608 - not user input
    f" JOIN {VERSION_TABLE} ON version_num = wanted"
)


def find_lock_defect(engine: Engine) -> str | None:
    """Lock a row in each way that Restante does, and try to lock it again on another connection.

    Returns:
        A description of what went wrong. None if the locks work, or if there is no schema yet.

    Raises:
        DBAPIError: The server refused a statement for a temporary reason (see `failures`).
    """
    revision = migrate.revision(engine)
    if revision is None:
        return None
    try:
        for first in ("FOR UPDATE", *_CLAUSES_WITHOUT_WAIT):
            with engine.connect() as holder, engine.connect() as rival:
                if not _try_lock(holder, revision, first):
                    continue  # Another process has the row, and its lock has excluded this one.
                for second in _CLAUSES_WITHOUT_WAIT:
                    if _try_lock(rival, revision, second):
                        return f"two connections locked the same row, with {first} and {second}"
    except DBAPIError as error:
        # TiDB reports a lock that it cannot plan as an unknown error.
        if classify(error) is not None and error_code(error) != ER.UNKNOWN_ERROR:
            raise
        return f"a locking read failed with {error.orig}"
    return None


def _try_lock(connection: Connection, revision: str, clause: str) -> bool:
    try:
        rows = connection.execute(text(f"{_SELECT_ROW} {clause}"), {"revision": revision})
    except DBAPIError as error:
        if classify(error) is not Refusal.CONFLICT:
            raise
        return False
    return rows.first() is not None
