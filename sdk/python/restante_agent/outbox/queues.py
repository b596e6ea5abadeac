"""The relay's statements on `restante_outbox`.

Every read of a relay uses an index that starts after the sent rows, and takes no lock. Every write
names its rows by primary key, so it never meets a row that the application has not committed yet.
"""

# ruff: noqa: S608 - statements interpolate only constants and integer ids

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import takewhile
from typing import Any, NamedTuple

from restante_agent.outbox.database import Database, InvalidRowText, to_bytes, to_datetime
from restante_agent.outbox.schema import IS_UNRESOLVED, MYSQL

MAIN_QUEUE = ""
MAX_IDS = 999
"""The most ids in one statement. MariaDB turns a longer list into a join, which may scan."""
MAX_WRITE_BYTES = 4 * 1024 * 1024
"""The size of the rows that one statement changes. A MySQL group rejects a large transaction."""


class Head(NamedTuple):
    """The first row of a queue."""

    id: int
    queue: str
    is_leased: bool


class StoredRow(NamedTuple):
    """A row as the application wrote it."""

    id: int
    key: bytes
    publication: bytes


class Page(NamedTuple):
    """The first rows of a queue. `is_full` means that a limit, not the queue's end, cut it off."""

    rows: Sequence[StoredRow] = ()
    is_full: bool = False


class Placement(NamedTuple):
    """A row's place in a side queue."""

    id: int
    queue: str
    ordering_hash: str | None


class Status(NamedTuple):
    """The state of an outbox.

    Attributes:
        unsent: The committed rows that have not been published.
        unsent_inbox_full: The part of `unsent` that a full inbox holds up.
        poison: The poison rows that have been neither replayed nor dismissed.
        oldest_unsent_seconds: The age of the oldest unsent row, or 0 if there is none.

    """

    unsent: int
    unsent_inbox_full: int
    poison: int
    oldest_unsent_seconds: float


class Queues:
    """The unsent rows of an outbox: the main queue, and a side queue for each full inbox."""

    def __init__(self, database: Database) -> None:
        self._database, self._dialect, self._table = database, database.dialect, database.outbox
        self._by_id = self._use_index("PRIMARY")
        self._by_queue = self._use_index(f"{self._table}_queue")

    def find_head(self, queue: str = MAIN_QUEUE, *, skip: bool = False) -> Head | None:
        """Return the head of `queue`. If that is empty or `skip` is set, use the next by name."""
        rows = self._database.fetch(
            f"SELECT id, queue, leased_until > {self._dialect.now} FROM {self._by_queue} "
            f"WHERE queue {'>' if skip else '>='} :queue ORDER BY queue, id LIMIT 1",
            queue=queue,
        )
        return next((Head(row_id, queue, bool(leased)) for row_id, queue, leased in rows), None)

    def lease(self, queue: str, head_id: int, seconds: float) -> bool:
        """Try to lease a queue. The lease applies only while `head_id` is its first row."""
        matched = self._database.execute(
            f"UPDATE {self._by_id} SET leased_until = {self._dialect.later} "
            "WHERE id = :id AND queue = :queue "
            f"AND (leased_until IS NULL OR leased_until <= {self._dialect.now})",
            id=head_id,
            queue=queue,
            seconds=seconds,
        )
        return matched > 0

    def release(self, head_id: int) -> None:
        """End a lease, so that another relay can try the queue at once."""
        self._database.execute(
            f"UPDATE {self._by_id} SET leased_until = NULL WHERE id = :id", id=head_id
        )

    def read(self, queue: str, *, max_rows: int, max_bytes: int, skip: Sequence[int] = ()) -> Page:
        """Return the first rows of a queue, except the ids in `skip`. One may exceed `max_bytes`."""
        exclusion = f"AND id NOT IN ({_join(skip)})" if skip else ""
        # With `queue = :queue`, PostgreSQL may walk the primary key through all the sent rows.
        candidates = self._database.fetch(
            f"SELECT id, queue, {self._dialect.size} AS size FROM {self._by_queue} "
            f"WHERE queue >= :queue {exclusion} ORDER BY queue, id LIMIT :max_rows",
            queue=queue,
            max_rows=max_rows,
        )
        own = list(takewhile(lambda row: row.queue == queue, candidates))
        if not own:
            return Page()
        ids = next(_split_ids(own, max_bytes))
        is_full = len(ids) == max_rows or sum(row.size for row in own) > max_bytes
        return Page(self._read_rows(ids), is_full)

    def _read_rows(self, ids: Sequence[int]) -> list[StoredRow]:
        """Read rows. One with invalid text is read as bytes, so that it can become a poison row."""
        source = f"FROM {self._by_id} WHERE {_match_ids(ids)} AND sent_at IS NULL ORDER BY id"
        try:
            rows = self._database.fetch(f"SELECT id, idempotency_key, publication {source}")
        except InvalidRowText:
            if half := len(ids) // 2:
                return self._read_rows(ids[:half]) + self._read_rows(ids[half:])
            columns = map(self._dialect.raw.format, ("idempotency_key", "publication"))
            rows = self._database.fetch(f"SELECT id, {', '.join(columns)} {source}")
        return [StoredRow(row_id, to_bytes(key), to_bytes(text)) for row_id, key, text in rows]

    def find_blockers(self, hashes: Collection[str], batch_ids: Sequence[int]) -> list[Placement]:
        """Return for each ordering key the first row outside the batch that is in a side queue."""
        if not hashes:
            return []
        names = {f"h{index}": value for index, value in enumerate(hashes)}
        rows = self._database.fetch(
            f"SELECT id, queue, ordering_hash FROM {self._table} JOIN ("
            f"SELECT MIN(id) AS first_id FROM {self._use_index(f'{self._table}_ordering_hash')} "
            f"WHERE ordering_hash IN (:{', :'.join(names)}) AND id < {max(batch_ids):d} "
            f"AND id NOT IN ({_join(batch_ids)}) GROUP BY ordering_hash"
            ") AS firsts ON id = first_id",
            **names,
        )
        return [Placement(*row) for row in rows]

    def filter_existing(self, queues: Collection[str]) -> set[str]:
        """Return those of the side queues that have rows."""
        existing: set[str] = set()
        remaining = sorted(queues)
        # Each query skips to the next queue that exists, however many rows the queues have.
        while remaining and (head := self.find_head(remaining[0])) is not None:
            existing.add(head.queue)
            remaining = [queue for queue in remaining if queue > head.queue]
        return existing.intersection(queues)

    def mark_sent(self, ids: Sequence[int]) -> None:
        """Take rows out of their queues, after the server has accepted them."""
        if ids:
            self._database.execute(
                f"UPDATE {self._by_id} SET sent_at = {self._dialect.now}, queue = NULL, "
                f"ordering_hash = NULL, leased_until = NULL WHERE {_match_ids(ids)}"
            )

    def requeue_sent(self, max_age_seconds: float) -> int:
        """Return the recently sent rows to the main queue, oldest first. Return their number."""
        ((last_id,),) = self._database.fetch(f"SELECT COALESCE(MAX(id), 0) FROM {self._table}")
        after, count = 0, 0
        while rows := self._database.fetch(
            f"SELECT id, {self._dialect.size} AS size FROM {self._by_id} "
            f"WHERE id > {after:d} AND id <= {last_id:d} "
            f"AND sent_at >= {self._dialect.later} ORDER BY id LIMIT {MAX_IDS}",
            seconds=-max_age_seconds,
        ):
            for ids in _split_ids(rows, MAX_WRITE_BYTES):
                count += self._database.execute(
                    f"UPDATE {self._by_id} SET sent_at = NULL, queue = :queue, attempts = 0 "
                    f"WHERE {_match_ids(ids)} AND sent_at IS NOT NULL",
                    queue=MAIN_QUEUE,
                )
            after = rows[-1].id
        return count

    def move(self, placements: Sequence[Placement], seconds: float) -> None:
        """Move unsent rows to side queues, all or none. Each row is next tried after `seconds`."""
        parameters: dict[str, object] = {"seconds": seconds}
        queues = hashes = ""
        for index, (row_id, queue, ordering_hash) in enumerate(placements):
            parameters |= {f"q{index}": queue, f"h{index}": ordering_hash}
            queues += f" WHEN {row_id:d} THEN :q{index}"
            hashes += f" WHEN {row_id:d} THEN :h{index}"
        self._database.execute(
            f"UPDATE {self._by_id} SET queue = CASE id{queues} END, "
            f"ordering_hash = CASE id{hashes} END, leased_until = {self._dialect.later} "
            f"WHERE {_match_ids([row.id for row in placements])} AND sent_at IS NULL",
            **parameters,
        )

    def prune(self, retention_seconds: float) -> int:
        """Delete up to `MAX_IDS` rows that were sent before the retention. Return their number."""
        rows = self._database.fetch(
            f"SELECT id, {self._dialect.size} AS size "
            f"FROM {self._use_index(f'{self._table}_sent_at')} "
            f"WHERE sent_at <= {self._dialect.later} ORDER BY sent_at LIMIT {MAX_IDS}",
            seconds=-retention_seconds,
        )
        for ids in _split_ids(rows, MAX_WRITE_BYTES):
            self._database.execute(self._build_delete(ids))
        return len(rows)

    def _build_delete(self, ids: Sequence[int]) -> str:
        if self._dialect is not MYSQL:
            return f"DELETE FROM {self._table} WHERE {_match_ids(ids)}"
        # A DELETE with IN may scan despite the hint, and then waits for uncommitted rows.
        listed = " UNION ALL ".join(f"SELECT {row_id:d} AS old_id" for row_id in ids)
        return f"DELETE {self._table} FROM ({listed}) AS ids STRAIGHT_JOIN {self._by_id} ON id = old_id"

    def fetch_status(self) -> Status:
        """Count the unsent and the poison rows, and measure the age of the oldest unsent row."""
        ((unsent, inbox_full, poison, oldest, now),) = self._database.fetch(
            "SELECT COUNT(*), COUNT(NULLIF(queue, '')), "
            f"(SELECT COUNT(*) FROM {self._database.poison} WHERE {IS_UNRESOLVED}), "
            f"MIN(created_at), {self._dialect.now} FROM {self._by_queue} WHERE queue >= ''"
        )
        age = (to_datetime(now) - to_datetime(oldest or now)).total_seconds()
        return Status(unsent, inbox_full, poison, round(max(age, 0.0), 3))

    def _use_index(self, index: str) -> str:
        """Return the table for a statement. MySQL would scan, and so lock, all of a small table."""
        return f"{self._table} FORCE INDEX ({index})" if self._dialect is MYSQL else self._table


def _split_ids(rows: Iterable[Any], max_bytes: int) -> Iterator[list[int]]:
    """Yield the ids of rows with an `id` and a `size` in batches. Only a single row can be larger."""
    ids: list[int] = []
    total = 0
    for row in rows:
        total += row.size
        if ids and total > max_bytes:
            yield ids
            ids, total = [], row.size
        ids.append(row.id)
    if ids:
        yield ids


def _match_ids(ids: Sequence[int]) -> str:
    """Return a condition. Without the range, PostgreSQL scans a medium-sized table for a long list."""
    return f"id BETWEEN {min(ids):d} AND {max(ids):d} AND id IN ({_join(ids)})"


def _join(ids: Iterable[int]) -> str:
    return ",".join([f"{row_id:d}" for row_id in ids])
