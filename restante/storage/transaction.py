"""The unit of work: one transaction, repeated where the database asks for it, hints after commit.

The edge opens it; a verb takes the session and never commits. Lock order everywhere, each
ascending: idempotency key, inbox rows, ordering-key rows, event rows by (recipient, sequence),
everything else, the audit's chains last. A first try never waits for a lock that somebody may hold
while waiting for ours: verbs look at `attempt(session)` and take the ordered, waiting way from the
second try on.
"""

from __future__ import annotations

import copy
import logging
import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, Generic, TypeVar

from sqlalchemy import Engine
from sqlalchemy.exc import DBAPIError
from sqlalchemy.exc import TimeoutError as NoSlot
from sqlalchemy.orm import Session

from restante.context import EngineContext
from restante.errors import OutcomeUnknown, Overloaded
from restante.storage.mysql.failover import REFUSALS
from restante.storage.session import Unit

# blueprints, which import no SQLAlchemy, name its type from here
__all__ = ["Session"]

log = logging.getLogger("restante.storage")
T = TypeVar("T")

# lock wait, deadlock, NOWAIT, record changed (MariaDB snapshot isolation), write conflict and
# certification failure of a cluster, read-only
RETRYABLE = frozenset({1205, 1213, 3572, 1020, 1180, 3100, 3101, 1792}) | REFUSALS
# no such server now, too many connections, shutting down, gone away, lost
UNREACHABLE = frozenset({2002, 2003, 2006, 2013, 1040, 1053, 1077, 1927})
# disk full, table full, error on writing a file
FULL = frozenset({1021, 1114, 1026})
NO_SPACE = ("disk is full", "errno: 28", "No space left", "error 28 ")
TRIES = 4
SQLITE_WAIT_SECONDS = 1.0


@dataclass(slots=True)
class TransactionState:
    """The hooks and pending writes of one transaction.

    Attributes:
        attempt: How often the transaction has been retried: 0 the first time it runs.
        before_commit: Hooks that write just before COMMIT, in order.
        before_commit_last: Hooks that write after all of `before_commit`.
        after_commit: Best-effort callbacks that run after COMMIT.
        error: The error of a failed before-commit hook. The transaction cannot commit after it.
        values: The values of `TransactionLocal` variables.

    """

    attempt: int = 0
    before_commit: list[Callable[[Session], None]] = field(default_factory=list)
    before_commit_last: list[Callable[[Session], None]] = field(default_factory=list)
    after_commit: list[Callable[[], None]] = field(default_factory=list)
    error: BaseException | None = None
    values: dict[TransactionLocal[Any], Any] = field(default_factory=dict)

    @property
    def has_writes(self) -> bool:
        """Whether writes still wait for the commit, or one of them has failed."""
        return bool(self.before_commit or self.before_commit_last or self.error)

    def snapshot(self) -> TransactionState:
        """Return an independent copy, to restore after a rollback to a savepoint."""
        return TransactionState(
            self.attempt,
            list(self.before_commit),
            list(self.before_commit_last),
            list(self.after_commit),
            self.error,
            {variable: copy.copy(value) for variable, value in self.values.items()},
        )


def transaction_state(session: Session) -> TransactionState:
    """Return the state of the session's transaction.

    Raises:
        TypeError: The session is neither from `Database.run` nor from `join_transaction`.

    """
    state: TransactionState | None = session.info.get(TransactionState)
    if state is None:
        raise TypeError("Nothing would write this at commit: call join_transaction(session) first.")
    return state


class TransactionLocal(Generic[T]):
    """A typed variable that has one value per transaction, such as rows to write at commit."""

    __slots__ = ()

    def get(self, session: Session) -> T | None:
        """Return the value, or None if this transaction has not set one."""
        state: TransactionState | None = session.info.get(TransactionState)
        return None if state is None else state.values.get(self)

    def setdefault(self, session: Session, default: T) -> T:
        """Return the value, after setting it to `default` if there was none."""
        value: T = transaction_state(session).values.setdefault(self, default)
        return value

    def pop(self, session: Session) -> T | None:
        """Remove and return the value, or return None if there is none."""
        value: T | None = transaction_state(session).values.pop(self, None)
        return value


def attempt(session: Session) -> int:
    """Return how often this transaction has been retried: 0 the first time it runs."""
    state: TransactionState | None = session.info.get(TransactionState)
    return 0 if state is None else state.attempt


class Repeat(Exception):
    """Another transaction was first: run this unit of work again, it will find what that one made."""


def before_commit(session: Session, write: Callable[[Session], None]) -> None:
    """Have `write` run once, as the last statements of this transaction."""
    hooks = transaction_state(session).before_commit
    if write not in hooks:
        hooks.append(write)


def as_the_last(session: Session, write: Callable[[Session], None]) -> None:
    """Have it run once, after all that waits for the commit: for what locks what many others want."""
    hooks = transaction_state(session).before_commit_last
    if write not in hooks:
        hooks.append(write)


def run_before_commit(session: Session) -> None:
    """Run what waits for the end of the transaction, in the order in which it was asked for.

    One that fails leaves the transaction to be rolled back: it cannot commit without it.
    """
    state = transaction_state(session)
    if state.error is not None:
        raise state.error
    while writes := state.before_commit or state.before_commit_last:
        try:
            writes.pop(0)(session)
        except BaseException as error:
            state.error = error
            raise


def run_after_commit(session: Session) -> None:
    """Run the hints of a transaction that has committed."""
    state = transaction_state(session)
    hooks, state.after_commit = state.after_commit, []
    for hook in hooks:
        hook()


def after_commit(session: Session, hint: Callable[[], None]) -> None:
    """Run a hint once the transaction has committed. What must happen is a row, not a hint."""
    transaction_state(session).after_commit.append(hint)


class Database:
    """An engine with its units of work.

    `clock_offset` moves the clock of tests; `context` is attached to every session.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        clock_offset: timedelta = timedelta(0),
        sleep: Callable[[float], None] = time.sleep,
        context: EngineContext | None = None,
    ) -> None:
        self.engine = engine
        self.context = context or EngineContext()
        self.clock_offset = clock_offset
        self.retries: Counter[str] = Counter()
        self._sleep = sleep
        # SQLite has one writer: they queue here, cooperatively, and not inside its library
        self._gate = threading.Lock() if engine.dialect.name == "sqlite" else None

    def run(
        self, work: Callable[[Session], T], *, open_session: Callable[..., Session] | None = None
    ) -> T:
        """Run `work` in one transaction and return its answer, committed.

        `open_session(info=...)` returns a new session for each attempt. The default is a `Unit`.

        Deadlocks and lock waits repeat the whole of it (at most 4 tries, jittered, counted).
        Raises Overloaded (no slot or, on SQLite, no turn within a second; lock waits without
        end; a disk that is full) and OutcomeUnknown (the connection broke during COMMIT).
        """
        if self._gate is None:
            answer, session = self._run(work, open_session)
        elif self._gate.acquire(timeout=SQLITE_WAIT_SECONDS):
            try:
                answer, session = self._run(work, open_session)
            finally:
                self._gate.release()
        else:
            raise Overloaded
        run_after_commit(session)
        return answer

    def unit(self, tries: int = 0) -> Unit:
        """The session of a new unit of work, or of another try of one."""
        context = self.context
        if self.clock_offset:
            context = replace(context, clock_offset=self.clock_offset)
        return Unit(
            self.engine, {EngineContext: context, TransactionState: TransactionState(tries)}
        )

    def count_retry(self, error: DBAPIError, tries: int = 0) -> None:
        """A transaction is rolled back and begun anew because of this."""
        self.retries[" ".join((error.statement or "COMMIT").split()[:3])] += 1
        log.warning(
            "Retrying a transaction.",
            extra={"verb": "retry", "code": _code(error), "try": tries + 1},
        )

    def _run(
        self, work: Callable[[Session], T], open_session: Callable[..., Session] | None
    ) -> tuple[T, Session]:
        began = time.monotonic()
        tries = 0
        while True:
            session: Session = self.unit(tries)
            if open_session is not None:
                session = open_session(info=session.info)
            try:
                answer = work(session)
                run_before_commit(session)
                commit(session)
            except NoSlot:
                raise Overloaded from None
            except Repeat:
                session.rollback()
                tries += 1
                if tries >= TRIES:
                    raise Overloaded from None
                continue
            except DBAPIError as error:
                session.rollback()
                tries = self._next_try(error, tries, began)
                continue
            finally:
                session.close()
            return answer, session

    def _next_try(self, error: DBAPIError, tries: int, began: float) -> int:
        """The number of the next try after a jittered pause, or the error once it is no use."""
        if _sqlite_busy(error):
            if time.monotonic() - began > SQLITE_WAIT_SECONDS:
                raise Overloaded from None
            self._sleep(random.uniform(0.005, 0.05))  # noqa: S311 - jitter, not a secret
            return tries
        if _no_space(error):
            log.error(
                "The database has run out of disk space.",
                extra={"verb": "disk_full", "code": _code(error)},
            )
            raise Overloaded from error
        if (code := _code(error)) is None:
            raise error
        # a statement told to repeat, a connection found dead, a server that is just not there
        if code not in RETRYABLE and code not in UNREACHABLE and not error.connection_invalidated:
            raise error
        self.count_retry(error, tries)
        if tries + 1 >= (TRIES if code in RETRYABLE else 2):
            raise Overloaded from error
        if tries:
            self._sleep(random.uniform(0, 0.02 * 2**tries))  # noqa: S311 - jitter, not a secret
        return tries + 1


def _code(error: DBAPIError) -> int | None:
    code = error.orig.args[0] if error.orig and error.orig.args else None
    return code if isinstance(code, int) else None


def is_held(error: DBAPIError) -> bool:
    """Return whether a NOWAIT found its row locked (error 3572 on MySQL, 1205 on MariaDB).

    The caller must end the transaction, because `innodb_rollback_on_timeout` may have rolled it
    back already. To carry on past a locked row, use SKIP LOCKED.
    """
    return bool(error.orig and error.orig.args and error.orig.args[0] in (1205, 3572))


def commit(session: Session) -> None:
    """Commit; a connection that breaks in it leaves open whether it did.

    So does a group's member that leaves while it commits (members.py); one that takes no writes says so.
    """
    try:
        session.commit()
    except DBAPIError as error:
        at_commit = (error.statement or "").upper() in ("", "COMMIT")
        if error.connection_invalidated and at_commit and _code(error) not in REFUSALS:
            raise OutcomeUnknown from error
        raise


def _sqlite_busy(error: DBAPIError) -> bool:
    return type(error.orig).__module__ == "sqlite3" and "locked" in str(error.orig)


def _no_space(error: DBAPIError) -> bool:
    return _code(error) in FULL or any(words in str(error.orig) for words in NO_SPACE)
