"""Reading an inbox by cursor, without claiming events."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random

from restante_agent._internal import clock
from restante_agent._internal.checks import (
    check_blocking_function,
    check_client,
    check_projects,
    hide_private_parameters,
)
from restante_agent._internal.http import choose_requested_wait
from restante_agent._internal.logs import log
from restante_agent._internal.process_state import Jitter, ProcessLocal
from restante_agent._internal.state_directory import state_directory
from restante_agent.client import BlockingAdapter, Client, run_blocking
from restante_agent.errors import (
    ACCESS_ERRORS,
    TRANSIENT_ERRORS,
    CursorGone,
    RestanteError,
)
from restante_agent.types import Page
from restante_agent.worker.backoff import AccessLog, DowntimeLog, get_backoff_ceiling
from restante_agent.worker.journal import Journal, Position
from restante_agent.worker.loop import Recovery, recover_position

LONG_POLL_SECONDS = 30


class Reader:
    """Reads an inbox page by page, and saves its position between runs.

    The position moves past a page when you request the next one. The reader does not complete
    events; use `Client.inbox.commit` for that.

    >>> for page in Reader(client).pages():
    ...     store(page.events)

    Args:
        client: A client with the agent's credentials.
        name: Identifies the saved position, so that one agent can have several readers.
        state_dir: Where to save the position. The default is the user's state directory.
        projects: Read only events of these projects.
        status: Read only events in this state.
        limit: The maximum number of events in a page.
        recovery: Called as ``recovery(error, state)`` after `CursorGone`, before reading continues.

    Raises:
        ConfigurationError: The client is async or has no inbox, or the position cannot be saved.

    """

    @hide_private_parameters
    def __init__(
        self,
        client: Client,
        *,
        name: str = "reader",
        state_dir: Path | None = None,
        projects: Sequence[str] | None = None,
        status: str | None = None,
        limit: int = 100,
        recovery: Recovery | None = None,
        _random: Random | None = None,
        _sleep: Callable[[float], None] = clock.sleep,
    ) -> None:
        check_client(client, Client, "Reader")
        check_projects(projects)
        if recovery is not None:
            check_blocking_function(recovery, "recovery", "error", "state")
        self._client, self._projects, self._status = client, projects, status
        self._limit, self._recovery, self._sleep = limit, recovery, _sleep
        self._random = _random or Jitter()
        directory = state_directory(client.session.base_url, client.agent_id, state_dir)
        open_journal = partial(Journal, directory / f"{name}.sqlite3")
        with closing(open_journal()) as journal:  # A SQLite connection must not cross a fork.
            self._position = journal.position()
        self._journal = ProcessLocal(open_journal)
        self._access, self._had_access = AccessLog("reading"), False
        self._downtime = DowntimeLog(clock.elapsed_seconds)

    def pages(self, *, follow: bool = True) -> Iterator[Page]:
        """Yield non-empty pages.

        Args:
            follow: Wait for new events forever, through server downtime and lost access. If false, stop at
                the end of the inbox and raise every error.

        Raises:
            RestanteError: Retrying cannot help, or the reader never had access.

        """
        failures = 0
        while True:
            try:
                page = self._read_page(wait_seconds=LONG_POLL_SECONDS if follow else None)
            except (*TRANSIENT_ERRORS, *ACCESS_ERRORS) as error:
                if not follow or (isinstance(error, ACCESS_ERRORS) and not self._had_access):
                    raise
                failures += 1
                self._back_off(error, failures)
                continue
            failures, self._had_access = 0, True
            self._access.granted()
            self._downtime.record_success()
            if page is None:
                continue
            if page.events:
                yield page
            self._position = Position(page.next_cursor, page.epoch)
            self._journal.get().advance(self._position)
            if not page.events and not page.has_more:
                if not follow:
                    return
                # The server does not hold a long poll while events are claimable.
                if page.claimable:
                    self._sleep((page.next_poll_ms or 1000) / 1000 * self._random.uniform(1.0, 1.2))

    def close(self) -> None:
        """Close the file that holds the position."""
        self._journal.get().close()

    def _read_page(self, *, wait_seconds: int | None) -> Page | None:
        """Return the next page, or None after recovering from `CursorGone`."""
        position = self._position
        try:
            return self._client.events.list(
                position.cursor if position else None,
                limit=self._limit,
                projects=self._projects,
                status=self._status,
                wait_seconds=wait_seconds,
                epoch=position.epoch if position else None,
            )
        except CursorGone as error:
            api, journal = BlockingAdapter(self._client), self._journal.get()
            self._position = run_blocking(recover_position(api, error, self._recovery, journal))
            return None

    def _back_off(self, error: RestanteError, failures: int) -> None:
        if isinstance(error, ACCESS_ERRORS):
            self._access.denied(error)
        elif not self._downtime.record_failure(error):
            log.warning("Read failed: %s", error)
        wait = choose_requested_wait(error, self._random)
        self._sleep(wait or self._random.uniform(0.1, get_backoff_ceiling(failures)))
