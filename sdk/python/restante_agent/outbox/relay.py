"""The relay's loop: lease a queue, publish its first rows, and wait out failures.

Order does not depend on locks. Suppose that row A was committed before row B was inserted. Then A
has the lower id, and every read that sees B also sees A. A relay keeps no cursor: it always reads a
queue from its start, and skips only the rows that it is sending. So it sends B only after A, or
after it has seen that A was sent or refused. A request that is repeated or arrives late creates
nothing twice, because each row has an idempotency key. This holds for any number of relays,
wherever they crash or freeze.

The lease only saves relays from sending the same rows. It can expire at any time without harm.

A row whose inbox is full moves to a side queue, so that the main queue keeps moving. Later rows
with the same ordering key follow it there.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from queue import Empty, SimpleQueue

from restante_agent._internal.clock import SLICE_SECONDS
from restante_agent._internal.logs import log
from restante_agent._json import escape_controls
from restante_agent.errors import RestanteError, get_retry_after
from restante_agent.outbox.batch import Batch
from restante_agent.outbox.database import Database, DatabaseMisconfigured, DatabaseUnavailable
from restante_agent.outbox.queues import MAIN_QUEUE, MAX_IDS, Head, Page, Queues
from restante_agent.outbox.reporter import Reporter
from restante_agent.outbox.schema import MAX_ATTEMPTS
from restante_agent.outbox.schema_check import check_before_relaying
from restante_agent.outbox.sender import Publisher

LEASE_SECONDS = 3.0
MAX_BATCH_BYTES = 800_000
"""With its keys, a batch then usually fits the 1 MiB that nginx allows by default."""
BATCHES_PER_TURN = 10
"""How many batches of the main queue are published before a side queue gets its turn."""
MIN_BACKOFF_SECONDS = 0.25
MAX_BACKOFF_SECONDS = 5.0
MAX_RETRY_AFTER_SECONDS = 300.0
PRUNE_EVERY_SECONDS = 60.0
CHECK_EVERY_SECONDS = 5.0
MAX_MISTAKES_PER_MINUTE = 6
"""A running relay exits at this many configuration errors. A migration can cause a few."""


class Relay:
    """Publishes the rows of an outbox.

    Args:
        client: The publisher. All relays of an outbox must use the same agent or service, because
            the server keeps idempotency keys for each publisher separately.
        database: The application's database.
        poll_seconds: The pause after the relay has found nothing to do.
        retention_seconds: How long sent rows are kept.
        max_attempts: How often a row may fail for a reason of its own before it is poisoned.
        lease_seconds: How long other relays leave a queue to this one.

    Attributes:
        totals: The numbers of rows that this relay has `sent` and moved to the `poison` table.

    """

    def __init__(
        self,
        client: Publisher,
        database: Database,
        *,
        poll_seconds: float,
        retention_seconds: float,
        max_attempts: int = MAX_ATTEMPTS,
        lease_seconds: float = LEASE_SECONDS,
    ) -> None:
        self._client, self._database, self._queues = client, database, Queues(database)
        self._poll_seconds, self._retention_seconds = poll_seconds, retention_seconds
        self._max_attempts, self._lease_seconds = max_attempts, lease_seconds
        self._reporter = Reporter(client, database)
        self._keeps_running = False
        self._batch_rows = MAX_IDS
        self._last_side_queue = MAIN_QUEUE
        self._prune_at = 0.0
        self._mistakes_at: deque[float] = deque(maxlen=MAX_MISTAKES_PER_MINUTE)
        self._failed_key: str | None = None
        self._is_stopping = False
        self._wakeups: SimpleQueue[None] = SimpleQueue()  # Unlike Event, it is safe in a signal.
        self.totals: Counter[str] = Counter()

    def stop(self) -> None:
        """Make `run` return after the current request. A signal handler may call this."""
        self._is_stopping = True
        self._wakeups.put(None)

    def run(self, *, until_empty: bool = False) -> None:
        """Publish rows until `stop` is called, or with `until_empty` until no unsent row is left.

        Raises:
            ConfigurationError: The database URL, the privileges or the tables are wrong.

        """
        self._keeps_running = not until_empty
        has_tables, server_failed, backoff, check_at = False, False, 0.0, 0.0
        while not self._is_stopping:
            try:
                if not has_tables:
                    check_before_relaying(self._database)
                    has_tables = True
                    log.info("Relaying the outbox in %s.", self._database.name)
                if backoff or time.monotonic() >= check_at:
                    self._database.check_connection()
                    check_at = time.monotonic() + CHECK_EVERY_SECONDS
                is_busy = self.run_once()
                if until_empty and not is_busy and self._queues.find_head() is None:
                    self._reporter.report(keeps_running=False)
                    return
            except RestanteError as error:
                if isinstance(error, DatabaseMisconfigured) and (
                    not has_tables or self._count_mistake()
                ):
                    raise
                backoff = min(max(2 * backoff, MIN_BACKOFF_SECONDS), MAX_BACKOFF_SECONDS)
                server_failed = not isinstance(error, DatabaseUnavailable | DatabaseMisconfigured)
                self._wait_out(error, backoff)
                continue
            if backoff and (is_busy or not server_failed):  # An idle round tests only the database.
                log.info("The relay is working again.")
                backoff = 0.0
            if is_busy:
                self._report_if_due()
            else:
                self._sleep(self._poll_seconds)

    def run_once(self) -> bool:
        """Publish from the main queue and from one side queue, and prune if that is due.

        Returns:
            Whether there may be more to do at once.

        Raises:
            RestanteError: The server or the database has failed. No row is lost.

        """
        is_busy = False
        if (head := self._queues.find_head()) is not None:
            is_busy = head.queue == MAIN_QUEUE and self._publish(head)
            if self._publish_side_queue():
                is_busy = True
        if time.monotonic() >= self._prune_at:
            # This is set first, so that a failure to prune does not repeat after every batch.
            self._prune_at = time.monotonic() + PRUNE_EVERY_SECONDS
            if self._queues.prune(self._retention_seconds) == MAX_IDS:
                self._prune_at, is_busy = 0.0, True
        return is_busy

    def _publish_side_queue(self) -> bool:
        """Publish a batch of the next side queue that is due. The queues take turns."""
        while (head := self._queues.find_head(self._last_side_queue, skip=True)) is not None:
            self._last_side_queue = head.queue
            if self._publish(head):
                return True
        self._last_side_queue = MAIN_QUEUE
        return False

    def _publish(self, head: Head) -> bool:
        """Lease a queue and publish its first rows. Return False if it is already leased."""
        if head.is_leased or not self._queues.lease(head.queue, head.id, self._lease_seconds):
            return False
        is_healthy = head.queue == MAIN_QUEUE and self._batch_rows == MAX_IDS
        try:
            self._publish_batches(head.queue, BATCHES_PER_TURN if is_healthy else 1)
        except RestanteError:
            self._batch_rows = 1  # The cause may be the batch's size, or one of its rows.
            raise
        self._batch_rows = min(8 * self._batch_rows, MAX_IDS)
        return True

    def _publish_batches(self, queue: str, limit: int) -> None:
        """Publish up to `limit` batches, one after the other.

        With a backlog, the database works while the server does: during each request, a second
        thread marks the previous batch as sent and reads the next one.
        """
        page = self._read(queue)
        unmarked: Sequence[int] = ()
        with ThreadPoolExecutor(1, thread_name_prefix="restante-outbox") as background:
            while page.rows:
                limit -= 1
                following = background.submit(
                    self._advance, queue, unmarked, page, read_ahead=page.is_full and limit > 0
                )
                batch = Batch(self._client, self._database, queue, self.totals, self._max_attempts)
                is_complete = False
                try:
                    is_complete = batch.publish(page.rows, lambda: self._is_stopping)
                except RestanteError:
                    self._failed_key = batch.current_key
                    raise
                finally:
                    if following.exception() or not is_complete:
                        self._give_up(batch.sent_ids, page.rows[0].id)
                if not is_complete:
                    return
                unmarked, page = batch.sent_ids, following.result()
        self._queues.mark_sent(unmarked)

    def _advance(
        self, queue: str, unmarked: Sequence[int], current: Page, *, read_ahead: bool
    ) -> Page:
        """Move the lease on to the current page, mark the page before it, and read the next."""
        ids = [row.id for row in current.rows]
        if unmarked:
            if not self._queues.lease(queue, ids[0], self._lease_seconds):
                read_ahead = False
            self._queues.mark_sent(unmarked)
        return self._read(queue, skip=ids) if read_ahead else Page()

    def _read(self, queue: str, skip: Sequence[int] = ()) -> Page:
        return self._queues.read(
            queue, max_rows=self._batch_rows, max_bytes=MAX_BATCH_BYTES, skip=skip
        )

    def _give_up(self, sent_ids: Sequence[int], head_id: int) -> None:
        """Record the progress of an interrupted batch, and let another relay try the rest."""
        with suppress(RestanteError):  # The lease then expires, and the rows are repeated.
            self._queues.mark_sent(sent_ids)
            self._queues.release(head_id)

    def _count_mistake(self) -> bool:
        """Count a configuration error, and return whether it is time to exit."""
        times = self._mistakes_at
        times.append(time.monotonic())
        return len(times) == times.maxlen and times[-1] - times[0] < 60

    def _wait_out(self, error: RestanteError, backoff: float) -> None:
        seconds = max(backoff, min(get_retry_after(error) or 0.0, MAX_RETRY_AFTER_SECONDS))
        subject = "" if self._failed_key is None else f" from row {self._failed_key!r}"
        self._failed_key = None
        log.warning("Retrying%s in %g s. %s", subject, seconds, escape_controls(error))
        self._sleep(seconds)

    def _report_if_due(self) -> None:
        if not self._is_stopping:
            self._reporter.report_if_due(
                poisoned=self.totals["poison"], keeps_running=self._keeps_running
            )

    def _sleep(self, seconds: float) -> None:
        while seconds > 0:  # On Windows, Ctrl-C does not interrupt a wait.
            self._report_if_due()
            with suppress(Empty):
                self._wakeups.get(timeout=min(seconds, SLICE_SECONDS))
                return
            seconds -= SLICE_SECONDS
