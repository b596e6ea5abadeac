"""Publish the first rows of one queue, and poison or set aside those that the server rejects."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence

from restante_agent._internal.logs import log
from restante_agent.errors import ApiError, InboxFull, RestanteError
from restante_agent.outbox import poison, sender
from restante_agent.outbox.database import Database
from restante_agent.outbox.queues import MAIN_QUEUE, Placement, Queues, StoredRow
from restante_agent.outbox.sender import Row, parse_row

MAX_EVENTS = 1000
"""The server's limit on the events of one request."""
FULL_INBOX_SECONDS = 1.0
"""The pause before a full inbox is tried again."""


class Batch:
    """One attempt to publish the first rows of a queue.

    The server accepts a request whole or not at all. A rejected request is therefore split in
    halves until the row at fault is alone, which takes about 2 * log2(n) requests. The parts are
    sent one at a time and in order.

    Attributes:
        sent_ids: The rows that the server has accepted. The caller marks them as sent.
        current_key: The key of the first row in the latest request.

    """

    def __init__(
        self,
        client: sender.Publisher,
        database: Database,
        queue: str,
        totals: Counter[str],
        max_attempts: int,
    ) -> None:
        self._client, self._database, self._queue, self._totals = client, database, queue, totals
        self._queues, self._max_attempts = Queues(database), max_attempts
        self._full_queues: set[str] = set()
        self._blockers: dict[str | None, Placement] = {}  # The first waiting row, by ordering hash.
        self._moves: list[Placement] = []
        self.sent_ids: list[int] = []
        self.current_key: str | None = None

    def publish(self, stored: Sequence[StoredRow], should_stop: Callable[[], bool]) -> bool:
        """Send, poison or set aside every row. Return False if `should_stop` ended the work early.

        Raises:
            RestanteError: An outage, or the failure of a row that has attempts left. The rows stay
                where they are.

        """
        rows = self._parse(stored)
        if rows and self._queues.find_head(MAIN_QUEUE, skip=True) is not None:
            self._load_side_queues(rows)
        # The last part is sent first. In a side queue, one row tests whether the inbox has room.
        parts = [rows] if self._queue == MAIN_QUEUE else [rows[1:], rows[:1]]
        while parts:
            if should_stop():
                return False
            part = [row for row in parts.pop() if not self._set_aside_if_blocked(row)]
            if part and not self._try_to_send(part):
                parts += part[len(part) // 2 :], part[: len(part) // 2]
        # This comes last, because a row may enter a side queue only when every earlier row with
        # its ordering key is published or in one too. `find_blockers` sees only side queues.
        if self._moves:
            self._queues.move(self._moves, FULL_INBOX_SECONDS)
        return True

    def _parse(self, stored: Sequence[StoredRow]) -> list[Row]:
        rows = []
        for row in stored:
            try:
                rows.append(parse_row(*row))
            except ApiError as error:
                self._poison(row.id, row.key.decode(errors="backslashreplace"), error)
        return rows

    def _load_side_queues(self, rows: Sequence[Row]) -> None:
        hashes = {ordering_hash for row in rows if (ordering_hash := row.ordering_hash)}
        for blocker in self._queues.find_blockers(hashes, [row.id for row in rows]):
            self._blockers[blocker.ordering_hash] = blocker
        if self._queue == MAIN_QUEUE:
            self._full_queues = self._queues.filter_existing({row.side_queue for row in rows})

    def _set_aside_if_blocked(self, row: Row) -> bool:
        if not self._blockers and not self._full_queues:
            return False
        blocker = self._blockers.get(row.ordering_hash)
        if blocker is not None and blocker.id < row.id:
            queue = blocker.queue
        elif (queue := row.side_queue) not in self._full_queues:
            return False
        self._set_aside(row, queue, write=queue != self._queue)
        return True

    def _set_aside(self, row: Row, queue: str, *, write: bool) -> None:
        placement = Placement(row.id, queue, row.ordering_hash)
        if placement.ordering_hash is not None:
            earlier = self._blockers.get(placement.ordering_hash, placement)
            self._blockers[placement.ordering_hash] = min(earlier, placement)
        if write:
            self._moves.append(placement)

    def _try_to_send(self, rows: Sequence[Row]) -> bool:
        """Send rows in one request. Return False if they must be split."""
        if len(rows) > 1 and sum(row.event_count for row in rows) > MAX_EVENTS:
            return False
        self.current_key = rows[0].key
        try:
            sender.send_rows(self._client, rows)
        except RestanteError as error:
            if len(rows) > 1 and sender.may_accept_fewer(error):
                return False
            if isinstance(error, InboxFull) and error.recipients:
                self._wait_for_inbox(rows[0], error)
            elif sender.is_refusal(error):
                self._poison(rows[0].id, rows[0].key, error)
            elif len(rows) == 1 and sender.is_row_at_fault(self._client, rows[0], error):
                self._count_failure(rows[0], error)
            else:
                raise
        else:
            self.sent_ids += [row.id for row in rows]
            self._totals["sent"] += len(rows)
        return True

    def _wait_for_inbox(self, row: Row, error: InboxFull) -> None:
        if row.side_queue != self._queue:
            log.warning(
                "The inbox of %s is full. Row %r waits, and so do later rows with the same "
                "recipients or ordering key.",
                ", ".join(error.recipients),
                row.key,
            )
        self._full_queues.add(row.side_queue)
        self._set_aside(row, row.side_queue, write=True)

    def _count_failure(self, row: Row, error: RestanteError) -> None:
        """Use one of a row's attempts. Poison the row after the last, or else end the batch."""
        attempts = poison.count_failure(self._database, row.id, poison.describe_error(error))
        note = f"Attempt {attempts} of {self._max_attempts} failed because of the row's content. "
        if attempts >= self._max_attempts:
            self._poison(row.id, row.key, error, note)
        elif attempts:
            raise RestanteError(f"{note}{error}") from error

    def _poison(self, row_id: int, key: str, error: RestanteError, note: str = "") -> None:
        message = note + poison.describe_error(error)
        if poison.move_to_poison(self._database, row_id, sender.get_status(error), message):
            self._totals["poison"] += 1
            log.error("Row %r is now a poison row: %s", key, message)
