"""Run concurrent transactions, each in its own thread, and pause them at chosen points.

With `holding=True`, a player does its work and then keeps its locks until the test commits it or
rolls it back. Nothing sleeps: tests ask the server whether a connection is blocked.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from typing import Any, Generic, TypeVar

from sqlalchemy.orm import Session

from restante.context import EngineContext, context
from restante.inbox.state.append import lock_inboxes
from restante.storage.clock import clock_offset
from restante.storage.transaction import Database, run_before_commit
from tests.databases.races.verbs import Work
from tests.support.databases.locks import connection_id, wait_until_blocked
from tests.support.factories import AgentInbox

T = TypeVar("T")
TIMEOUT_SECONDS = 20
_players: list[Player[Any]] = []


class RolledBack(Exception):
    """The test rolled the player's transaction back."""


class Player(Generic[T]):
    """A transaction that runs in its own thread."""

    def __init__(
        self, database: Database, work: Callable[[Session], T], *, holding: bool = False
    ) -> None:
        self.database = database
        self.number: int | None = None
        self.session: Session | None = None
        self.tries = 0
        self._work, self._holding = work, holding
        self._holds, self._go = threading.Event(), threading.Event()
        self._rolls_back = False
        self._answer: T | None = None
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._play, daemon=True)
        _players.append(self)
        self._thread.start()
        if holding:
            self._await(self._holds, "the player holds")

    def commit(self) -> T:
        """Let the transaction commit and return its result."""
        self._go.set()
        return self.answer()

    def order_back(self) -> None:
        """Roll the transaction back if it is still open."""
        self._rolls_back = True
        self._go.set()
        self._thread.join(TIMEOUT_SECONDS)

    def roll_back(self) -> None:
        """Roll the transaction back and assert that it was still open."""
        self.order_back()
        assert isinstance(self._error, RolledBack), self._error

    def answer(self) -> T:
        """Wait for the transaction to end, and return its result or raise its error."""
        self._thread.join(TIMEOUT_SECONDS)
        assert not self._thread.is_alive(), "the unit of work does not end"
        if self._error is not None:
            raise self._error
        return self._answer  # type: ignore[return-value]  # it has ended without an error

    def pass_time(self, seconds: float) -> None:
        """Advance the clock of the current attempt, to simulate a long wait."""
        assert self.session is not None
        self.session.info[EngineContext] = replace(
            context(self.session),
            clock_offset=clock_offset(self.session) + timedelta(seconds=seconds),
        )

    def wait_until_blocked(self) -> None:
        """Wait until the player's connection is blocked on a lock."""
        wait_until_blocked(self.database.engine, lambda: self.number)

    def _play(self) -> None:
        try:
            self._answer = self.database.run(self._once, delivery=True)
        except BaseException as error:  # noqa: BLE001 - re-raised by answer()
            self._error = error
        self._holds.set()

    def _once(self, session: Session) -> T:
        self.number, self.session = connection_id(session.connection()), session
        self.tries += 1
        answer = self._work(session)
        if self._holding:
            run_before_commit(session)
            self._holds.set()
            self._await(self._go, "the player is told to go on")
        if self._rolls_back:
            raise RolledBack
        return answer

    def _await(self, event: threading.Event, what: str) -> None:
        if not event.wait(TIMEOUT_SECONDS):
            raise TimeoutError(what)
        if self._error is not None and not self._rolls_back:
            raise self._error


def roll_back_all() -> None:
    """Roll back every open transaction."""
    while _players:
        player = _players.pop()
        player.order_back()


class Stop:
    """A breakpoint at which one thread waits until the test releases it."""

    def __init__(self) -> None:
        self._reached, self._go = threading.Event(), threading.Event()
        self._thread: threading.Thread | None = None

    def here(self) -> None:
        """Pause the first thread that calls this method."""
        if self._thread is None:
            self._thread = threading.current_thread()
            self._reached.set()
            if not self._go.wait(TIMEOUT_SECONDS):
                raise TimeoutError("nobody let it go on")

    def wait_until_reached(self) -> None:
        assert self._reached.wait(TIMEOUT_SECONDS), "no thread came to the stop"

    def let_go(self) -> None:
        self._go.set()


@contextmanager
def stop_before(patch: Any, owner: Any, name: str) -> Iterator[Stop]:
    """Pause the first caller of `owner.name` before the call. `patch` is a monkeypatch."""
    stop, real = Stop(), getattr(owner, name)

    def call(*args: Any, **named: Any) -> Any:
        stop.here()
        return real(*args, **named)

    patch.setattr(owner, name, call)
    yield stop
    stop.let_go()


@contextmanager
def stop_after(patch: Any, owner: Any, name: str) -> Iterator[Stop]:
    """Pause the first caller of `owner.name` after the call returns."""
    stop, real = Stop(), getattr(owner, name)

    def call(*args: Any, **named: Any) -> Any:
        answer = real(*args, **named)
        stop.here()
        return answer

    patch.setattr(owner, name, call)
    yield stop
    stop.let_go()


def at_once(database: Database, works: list[Callable[[Session], T]]) -> list[Any]:
    """Start all transactions together and return the result or exception of each."""
    ready = threading.Barrier(len(works))

    def together(work: Callable[[Session], T]) -> Callable[[Session], T]:
        waits = [ready]

        def begin(session: Session) -> T:
            if waits:
                waits.pop().wait(TIMEOUT_SECONDS)
            return work(session)

        return begin

    players = [Player(database, together(work)) for work in works]
    outcomes: list[Any] = []
    for player in players:
        try:
            outcomes.append(player.answer())
        except Exception as error:  # noqa: BLE001 - returned to the test
            outcomes.append(error)
    return outcomes


def run_in_turn(inbox: AgentInbox, first: Work, second: Work) -> tuple[Any, Any]:
    """Commit `first` while `second` waits for its locks, and return both results."""
    holder = Player(inbox.database, first, holding=True)
    waiter = Player(inbox.database, second)
    waiter.wait_until_blocked()
    return holder.commit(), waiter.answer()


def hold_inbox_lock(inbox: AgentInbox) -> Player[Any]:
    return Player(inbox.database, lambda session: lock_inboxes(session, [inbox.id]), holding=True)
