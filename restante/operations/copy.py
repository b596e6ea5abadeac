"""Copy one database into another, row by row, for `restante db copy`.

Ids, sequence numbers, generations, fences and epochs are preserved, so agents keep their cursors.
The only row that is ever changed or deleted is the target's epoch. It reads `copying:…` until
every row has been verified, and nothing else runs against a database in that state.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from sqlalchemy import RowMapping, Table, delete, exists, func, insert, literal, select, update
from sqlalchemy.orm import Session

from restante.errors import RestanteError
from restante.models import metadata
from restante.models.audit import AuditChain
from restante.models.database import CommitMark, DatabaseEpoch
from restante.models.inbox import Inbox, InboxEvent
from restante.models.notifications import Node, Notification, OpenStream
from restante.models.stats import Sample
from restante.models.types import as_stored, without_conversion
from restante.operations.epochs import COPYING, current
from restante.storage.batches import iter_ranges
from restante.storage.transaction import Database

SKIPPED_TABLES = {
    Node.__table__: "the server processes of the source database",
    OpenStream.__table__: "the open streams of those processes",
    Notification.__table__: "notifications that were already sent",
    CommitMark.__table__: "the last commit of each connection to the source database",
}
"""The tables that describe only the old deployment and are not copied, with their content."""

_ACTIVITY_TABLES = (
    AuditChain.__table__,
    Inbox.__table__,
    InboxEvent.__table__,
    Sample.__table__,
    DatabaseEpoch.__table__,
)
"""The tables that change whenever a database is in use."""


class ProgressDisplay(Protocol):
    """Shows how far the copy has come."""

    def start_step(self, label: str, *, total: int, unit: str) -> None: ...

    def advance(self, count: int) -> None: ...


class CopyError(RestanteError):
    """The database could not be copied."""


@dataclass(frozen=True, slots=True)
class TableChecksum:
    """A table's row count and the sum of its row hashes. Tables with the same rows compare equal."""

    rows: int
    sum: int


def copied_tables() -> list[Table]:
    """Return the tables to copy, with the epoch last."""
    first = [
        t
        for t in metadata.sorted_tables
        if t not in SKIPPED_TABLES and t is not DatabaseEpoch.__table__
    ]
    return [*first, DatabaseEpoch.__table__]


def copy(source: Session, target: Database, progress: ProgressDisplay) -> dict[str, TableChecksum]:
    """Copy and verify all rows that one source transaction sees, resuming an interrupted copy.

    Call `finish` afterwards.

    Returns:
        The checksum of each table, by name.

    Raises:
        CopyError: The target holds other data, or differs from the source after copying.
    """
    target.run(lambda session: _mark_target(source, session))
    tables = copied_tables()[:-1]
    total = _count_rows(source, tables)
    progress.start_step("Copying", total=total, unit="rows")
    progress.advance(target.run(partial(_count_rows, tables=tables)))
    for table in tables:
        _copy_rows(source, target, table, progress.advance)
    progress.start_step("Verifying", total=total, unit="rows")
    checksums: dict[str, TableChecksum] = {}
    for table in tables:
        expected = checksum_table(source, table)
        actual = target.run(partial(checksum_table, table=table, on_rows=progress.advance))
        if expected != actual:
            raise CopyError(
                f"The table {table.name} has different contents in the source ({expected.rows} "
                f"rows) and the target ({actual.rows} rows), because the source changed after the "
                "copy began. Stop all Restante processes, empty the target, run `restante db "
                "upgrade` on it, and copy again."
            )
        checksums[table.name] = actual
    return checksums


def checksum_activity(session: Session) -> dict[str, TableChecksum]:
    """Return checksums that differ between two calls if the database is in use."""
    return {table.name: checksum_table(session, table) for table in _ACTIVITY_TABLES}


def finish(session: Session, epoch_row: RowMapping) -> None:
    """Give the target the source's epoch, after which it can be served."""
    session.execute(update(DatabaseEpoch).values(dict(epoch_row)))


def load_epoch_row(session: Session) -> RowMapping:
    """Return the database's epoch row."""
    current(session)
    return session.execute(select(DatabaseEpoch.__table__)).mappings().one()


def checksum_table(
    session: Session, table: Table, on_rows: Callable[[int], None] = lambda _: None
) -> TableChecksum:
    """Compute a table's checksum. `on_rows` gets the size of each batch that was read."""
    rows, total = 0, 0
    for batch in _iter_batches(session, table, None):
        rows += len(batch)
        total += sum(int.from_bytes(_hash_row(row), "big") for row in batch)
        on_rows(len(batch))
    return TableChecksum(rows, total % 2**256)


def non_empty_tables(session: Session) -> list[str]:
    """Return the names of the tables that have rows, except the epoch and its marks."""
    tables = (
        t
        for t in metadata.sorted_tables
        if t not in (DatabaseEpoch.__table__, CommitMark.__table__)
    )
    return [t.name for t in tables if session.scalar(select(_has_rows(t)))]


def _mark_target(source: Session, session: Session) -> None:
    """Mark the target as a partial copy of this source, or verify an existing mark."""
    old = load_epoch_row(source)
    mark = COPYING + old["epoch_id"]
    present = session.execute(select(DatabaseEpoch.__table__).with_for_update()).one_or_none()
    if present is not None and present.epoch_id.startswith(COPYING):
        if (present.epoch_id, present.checkpoint) != (mark, old["checkpoint"]):
            raise CopyError(
                "The target holds an unfinished copy, which came from a different database or was "
                "made before the source changed. Empty the target, run `restante db upgrade` on "
                "it, and copy again."
            )
        return
    if filled := non_empty_tables(session):
        raise CopyError(
            "The target database is not empty. It has rows in "
            f"{', '.join(filled[:5])}{', …' if filled[5:] else ''}. Choose another target, or "
            "empty this database and run `restante db upgrade` on it."
        )
    session.execute(delete(DatabaseEpoch))
    session.execute(insert(DatabaseEpoch), {**old, "epoch_id": mark})


def _count_rows(session: Session, tables: Sequence[Table]) -> int:
    counts = (select(func.count()).select_from(table) for table in tables)
    return sum(session.execute(count).scalar_one() for count in counts)


def _copy_rows(
    source: Session, target: Database, table: Table, on_rows: Callable[[int], None]
) -> None:
    after = target.run(lambda session: _last_key(session, table))
    for batch in _iter_batches(source, table, after):
        rows = [dict(row) for row in batch]
        target.run(partial(_insert, table=table, rows=rows))
        on_rows(len(rows))


def _insert(session: Session, table: Table, rows: list[dict[str, Any]]) -> None:
    session.execute(insert(without_conversion(table)), rows)


def _iter_batches(
    session: Session, table: Table, after: Sequence[Any] | None
) -> Iterator[Sequence[RowMapping]]:
    """Yield batches of the rows whose primary key is greater than `after`, in key order."""
    query = select(*map(as_stored, table.c)).order_by(*table.primary_key)
    for in_range in iter_ranges(lambda read: read(session), table, after=after):
        yield session.execute(query.where(in_range)).mappings().all()


def _last_key(session: Session, table: Table) -> Sequence[Any] | None:
    key = list(table.primary_key)
    newest = select(*map(as_stored, key)).order_by(*(column.desc() for column in key)).limit(1)
    return session.execute(newest).one_or_none()


def _hash_row(row: RowMapping) -> bytes:
    return hashlib.sha256(repr(tuple(row.values())).encode()).digest()


def _has_rows(table: Table) -> Any:
    return exists(select(literal(1)).select_from(table))
