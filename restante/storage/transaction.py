"""Run operations in transactions, with retries and commit hooks.

The caller, such as the HTTP layer, starts a transaction with `Database.run`. Operations receive the
session and never commit. These signals make an operation run again, so it must be safe to repeat:

    Signal            Raised by                     Handled by      What happens next
    ----------------  ----------------------------  --------------  --------------------------------
    RetryTransaction  An operation that lost a      Database.run    It runs again at once, up to
                      race for a row                                `MAX_ATTEMPTS` times in total.
    StaleDataError    SQLAlchemy, if an object's    Database.run    The same as RetryTransaction.
                      row has been deleted
    DBAPIError        The database, for example     Database.run    It runs as often as `_ATTEMPTS`
                      after a deadlock                              allows, or for a second while
                                                                    SQLite is busy. On a full disk,
                                                                    SQLite checkpoints first.
    InboxLocked       `inbox.state`, if it finds    Database.run    The request queues for the
                      an inbox or a key locked                      inbox, and starts again with a
                                                                    first attempt.
    Postponed         A group operation, which      GroupCommitter  The others commit. The request
                      returns it for one request                    joins a group that may wait.
    RunSeparately     A group operation whose       GroupCommitter  Each request runs in its own
                      requests cannot be combined                   transaction.
    CallerChanged     `auth`, if the caller is not  The API's       The caller is loaded and
                      as the request assumed        `endpoint`      authorized again first.

When the attempts run out, the caller gets `Overloaded`. A group that may not wait has one attempt,
after which the first three signals act like `RunSeparately`. `Database.run` never retries after
`OutcomeUnknown`, because the transaction may have committed. Operations do not see the attempt's
number. They ask `is_retry`, `must_lock_in_order`, `may_wait_out_of_order`, `may_wait` or
`must_queue_for_inbox`.

All code takes locks in this order, and in ascending key order within each step:

1. Signature nonces, then the idempotency key. A webhook source's keys come after the inboxes.
2. Inbox rows.
3. Ordering-key rows.
4. Event rows, by recipient and sequence number.
5. The tenant, then all other rows. An insert also locks the rows of its foreign keys.
6. The audit chains.

A first attempt may lock out of order, but then it must not wait, because that could deadlock. A
retry takes its locks in order and waits for them. There are two exceptions: a follow-up event, such
as a delivery report, may wait for its inbox late (see `inbox.state.reports`), and a question may
wait for its asker (see `inbox.state.saved_questions`).

A claim locks its agent's throttle after the tasks that its settlements have changed, and before the
tasks of the events that it takes. These cannot be the same task in two transactions, because ending
a task first locks its open events, which other claims then skip.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta
from itertools import count
from typing import Any, Generic, TypeVar
from weakref import WeakValueDictionary

from sqlalchemy import Engine
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.exc import TimeoutError as PoolTimeout
from sqlalchemy.orm import Session
from sqlalchemy.orm.exc import StaleDataError

from restante.context import EngineContext
from restante.errors import OutcomeUnknown, Overloaded
from restante.storage.delivery_session import DeliverySession
from restante.storage.failures import Refusal, classify, error_code
from restante.storage.faults import StorageFaults, build_refusal_error
from restante.storage.mysql.connector import LOCK_WAIT_SECONDS
from restante.storage.mysql.lost_commits import CommitGuard, LostCommitDetector
from restante.storage.session import create_session, load_expired
from restante.storage.sqlite_statements import checkpoint

log = logging.getLogger("restante.storage")
T = TypeVar("T")

MAX_ATTEMPTS = 4
SQLITE_WAIT_SECONDS = 1.0
MAX_POSTPONED_SECONDS = LOCK_WAIT_SECONDS * MAX_ATTEMPTS
"""How long a postponed request waits in its inbox's queue before it fails with `Overloaded`."""
# How often a transaction runs in total. After any other refusal, an immediate retry cannot help.
_ATTEMPTS = {
    Refusal.CONFLICT: MAX_ATTEMPTS,
    Refusal.READ_ONLY: MAX_ATTEMPTS,
    Refusal.LIMIT: 2,
    Refusal.DISK_ERROR: 2,
    Refusal.UNAVAILABLE: 2,
}


@dataclass(slots=True)
class TransactionState:
    """The hooks and pending writes of one transaction.

    Attributes:
        attempt: How often the transaction has been retried: 0 the first time it runs.
        may_wait: Whether the transaction may wait for an inbox that is locked.
        holds_permit: Whether its request must give up its permit before such a wait. Permits limit
            how many requests run at once (see `restante_server.fairness.scheduler`).
        before_commit: Hooks that write just before COMMIT, in order.
        before_commit_last: Hooks that write after all of `before_commit`.
        after_commit: Best-effort callbacks that run after COMMIT.
        values: The values of `TransactionLocal` variables.

    """

    attempt: int = 0
    may_wait: bool = True
    holds_permit: bool = False
    before_commit: list[Callable[[Session], None]] = field(default_factory=list)
    before_commit_last: list[Callable[[Session], None]] = field(default_factory=list)
    after_commit: list[Callable[[], None]] = field(default_factory=list)
    values: dict[TransactionLocal[Any], Any] = field(default_factory=dict)


def _get_state(session: Session) -> TransactionState:
    """Return the state of the session's transaction."""
    state: TransactionState = session.info[TransactionState]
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
        value: T = _get_state(session).values.setdefault(self, default)
        return value

    def pop(self, session: Session) -> T | None:
        """Remove and return the value, or return None if there is none."""
        value: T | None = _get_state(session).values.pop(self, None)
        return value


def find_fault(session: Session) -> Refusal | None:
    """Return the fault of the disk or the file that this process has met, if it still lasts."""
    faults: StorageFaults = session.info[StorageFaults]
    return faults.find()


def is_retry(session: Session) -> bool:
    """Return whether an earlier attempt has failed, for example on a duplicate row or a lock."""
    state: TransactionState | None = session.info.get(TransactionState)
    return state is not None and state.attempt > 0


def must_lock_in_order(session: Session) -> bool:
    """Return whether this transaction must look up what it needs, and then lock that in order.

    A first attempt saves the lookup. It locks out of order, and does not wait for those locks.
    """
    return is_retry(session)


def may_wait_out_of_order(session: Session) -> bool:
    """Return whether this transaction may risk a deadlock for a lock that it cannot take in order.

    Only the last two attempts may, so that one is left if the first of them does deadlock.
    """
    state: TransactionState | None = session.info.get(TransactionState)
    return state is not None and state.attempt >= MAX_ATTEMPTS - 2


def may_wait(session: Session) -> bool:
    """Return whether this transaction may wait for an inbox lock, which can be held for seconds.

    A transaction that other requests are queued behind may not. See `group_commit`.
    """
    state: TransactionState | None = session.info.get(TransactionState)
    return state is None or state.may_wait


def must_queue_for_inbox(session: Session) -> bool:
    """Return whether this transaction must raise `InboxLocked` instead of waiting for an inbox.

    This is the case while its request holds a permit, which other requests may be waiting for.
    """
    state: TransactionState | None = session.info.get(TransactionState)
    return state is not None and state.holds_permit


class InboxLocked(Exception):
    """A request to roll back, queue for an inbox without a permit or a connection, and run again.

    Args:
        inbox_id: The inbox whose row or ordering key another transaction has locked.
        lock: Called first in the new transaction, so that it holds no other lock while it waits.
    """

    def __init__(self, inbox_id: bytes, lock: Callable[[Session], object] = lambda _: None) -> None:
        super().__init__()
        self.inbox_id, self.lock = inbox_id, lock


class RetryTransaction(Exception):
    """A request to run the transaction again, because a concurrent one changed or locked a row.

    The next attempt reads the rows again, and waits for its locks.
    """


@contextmanager
def retry_on_duplicate() -> Iterator[None]:
    """Raise RetryTransaction if a write in the block finds that another transaction was first."""
    try:
        yield
    except IntegrityError as error:
        raise RetryTransaction from error


def before_commit(session: Session, write: Callable[[Session], None]) -> None:
    """Register `write` to run just before COMMIT. Registering it again has no effect."""
    hooks = _get_state(session).before_commit
    if write not in hooks:
        hooks.append(write)


def before_commit_last(session: Session, write: Callable[[Session], None]) -> None:
    """Register `write` to run once, after all `before_commit` hooks.

    Use this for writes to heavily contended rows, so that their locks are held only briefly.
    """
    hooks = _get_state(session).before_commit_last
    if write not in hooks:
        hooks.append(write)


def run_before_commit(session: Session) -> None:
    """Run the before-commit hooks in the order in which they were registered.

    If a hook fails, the transaction must be rolled back.
    """
    state = _get_state(session)
    while writes := state.before_commit or state.before_commit_last:
        writes.pop(0)(session)


def _run_after_commit(session: Session) -> None:
    """Run the after-commit hooks of a transaction that has committed.

    An error is logged instead of raised, because the caller must not repeat the transaction.
    """
    for hook in _get_state(session).after_commit:
        try:
            hook()
        except Exception:
            log.exception("An after-commit hook failed.", extra={"tag": "after_commit_failed"})


def after_commit(session: Session, hook: Callable[[], None]) -> None:
    """Register a best-effort callback to run after COMMIT.

    The callback is lost if the process dies. Store work that must happen in a row instead.
    """
    _get_state(session).after_commit.append(hook)


class Database:
    """A SQLAlchemy engine that runs functions in transactions and retries them.

    Args:
        engine: The engine, from `make_engine` or `configure_engine`.
        clock_offset: Added to the database's clock, so that tests can advance time.
        sleep: The function that pauses between retries.
        context: Attached to every session.
        marks_commits: Whether transactions on MySQL and MariaDB leave a mark, from which servers
            can tell that a commit was lost. See `mysql.lost_commits`.
        gate: Returns a context manager that is held for as long as `run` needs a connection. Its
            value says whether the caller holds a permit, which other requests may be waiting for.
        on_postponed: Called before the caller waits for a locked inbox. It must give up the permit.
        session_factory: Called with `bind` and `info` to create an empty session for each attempt.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        clock_offset: timedelta = timedelta(0),
        sleep: Callable[[float], None] = time.sleep,
        context: EngineContext | None = None,
        marks_commits: bool = False,
        gate: Callable[[], AbstractContextManager[bool | None]] = nullcontext,
        on_postponed: Callable[[], None] = lambda: None,
        session_factory: Callable[..., Session] = create_session,
    ) -> None:
        self._create_session = session_factory
        self.engine = engine
        self.context = context or EngineContext()
        self.clock_offset = clock_offset
        self.retries: Counter[str] = Counter()
        self.faults = StorageFaults(engine)
        self._sleep = sleep
        self._commit_guard: CommitGuard | None = None
        if marks_commits and engine.dialect.name != "sqlite":
            self._commit_guard = CommitGuard()
        self._gate, self._on_postponed = gate, on_postponed
        self._inbox_queues = WeakValueDictionary[bytes, threading.Semaphore]()
        # SQLite allows one writer. Waiting on this lock yields to other greenlets, whereas waiting
        # inside the SQLite library would block the whole process.
        self._sqlite_lock = threading.Lock() if engine.dialect.name == "sqlite" else None

    def detect_lost_commits(self, detector: LostCommitDetector) -> None:
        """Make every transaction on MySQL or MariaDB check that no known commit has been lost."""
        if self.engine.dialect.name != "sqlite":
            self._commit_guard = CommitGuard(detector)

    def run(
        self,
        work: Callable[[Session], T],
        *,
        delivery: bool = False,
        wait: bool = True,
    ) -> T:
        """Run `work` in one transaction, commit it, and return the result of `work`.

        After a transient error or `RetryTransaction`, the whole function runs again, up to four times in
        total.

        Args:
            work: The function to run. It must be safe to run again after a rollback.
            delivery: Whether `work` is frequent, like a claim or a poll, and so gets a `DeliverySession`.
            wait: If false, `work` runs once and may not wait for an inbox (see `may_wait`). An
                error that would cause a retry is raised instead.

        Raises:
            Overloaded: No connection (on SQLite, the write lock) became free within a second, the
                retries ran out, or the database refused to work (see `failures`).
            CommitsLost: The database has lost commits. See `detect_lost_commits`.
            OutcomeUnknown: The connection broke during COMMIT.
        """
        try:
            with self._gate() as has_permit:
                if self._sqlite_lock is None:
                    result, session = self._run_with_retries(
                        work, delivery=delivery, wait=wait, has_permit=bool(wait and has_permit)
                    )
                elif self._sqlite_lock.acquire(timeout=SQLITE_WAIT_SECONDS):
                    try:
                        result, session = self._run_with_retries(work, delivery=delivery, wait=wait)
                    finally:
                        self._sqlite_lock.release()
                else:
                    raise Overloaded
        except InboxLocked as locked:
            result, session = self._run_postponed(locked, work, delivery=delivery)
        _run_after_commit(session)
        return result

    def read(self, work: Callable[[Session], T]) -> T:
        """Like `run`, for `work` that rarely writes. SQLite takes its write lock only if it does.

        SQLite refuses that write if another has committed since the first read. `work` then runs again,
        and takes the lock first.
        """
        if self._sqlite_lock is None:
            return self.run(work)
        attempts = count()

        def work_without_lock(session: Session) -> T:
            session.connection(execution_options={"expects_no_write": next(attempts) == 0})
            return work(session)

        with self._gate():
            result, session = self._run_with_retries(work_without_lock, delivery=False, wait=True)
        _run_after_commit(session)
        return result

    def _run_postponed(
        self,
        locked: InboxLocked,
        work: Callable[[Session], T],
        *,
        delivery: bool,
    ) -> tuple[T, Session]:
        """Run `work` when its inbox is free. Only the first in the inbox's queue has a connection."""

        def lock_and_work(session: Session) -> T:
            locked.lock(session)
            return work(session)

        self._on_postponed()
        queue = self._inbox_queues.setdefault(locked.inbox_id, threading.Semaphore())
        if not queue.acquire(timeout=MAX_POSTPONED_SECONDS):
            raise Overloaded from None
        try:
            with self._gate():
                return self._run_with_retries(lock_and_work, delivery=delivery, wait=True)
        finally:
            queue.release()

    def new_session(
        self, state: TransactionState | None = None, *, delivery: bool = False
    ) -> Session:
        """Return an empty session for one attempt at a transaction."""
        context = self.context
        if self.clock_offset:
            context = replace(context, clock_offset=self.clock_offset)
        info = {
            EngineContext: context,
            TransactionState: state or TransactionState(),
            StorageFaults: self.faults,
        }
        if delivery:
            return DeliverySession(self.engine, info)
        return self._create_session(bind=self.engine, info=info)

    def count_retry(self, error: DBAPIError, retries: int = 0) -> None:
        """Count and log a retry that `error` caused."""
        self.retries[" ".join((error.statement or "COMMIT").split()[:3])] += 1
        log.warning(
            "Retrying a transaction.",
            extra={"tag": "retry", "code": error_code(error), "try": retries + 1},
        )

    def _run_with_retries(
        self,
        work: Callable[[Session], T],
        *,
        delivery: bool,
        wait: bool,
        has_permit: bool = False,
    ) -> tuple[T, Session]:
        started_at = time.monotonic()
        retries = 0
        while True:
            state = TransactionState(retries, may_wait=wait, holds_permit=has_permit)
            session = self.new_session(state, delivery=delivery)
            try:
                result = self._run_and_commit(session, work)
            except PoolTimeout:
                raise Overloaded from None
            except OutcomeUnknown as error:
                self.faults.record(error.__cause__)
                raise
            except (RetryTransaction, StaleDataError) as error:
                _roll_back(session)
                if not wait:
                    raise
                retries += 1
                if retries >= MAX_ATTEMPTS:
                    log.warning(
                        "A transaction lost a race for a row in each of its attempts.",
                        extra={"tag": "retries_exhausted", "attempts": retries},
                        exc_info=True,
                    )
                    raise Overloaded from error
                continue
            except DBAPIError as error:
                _roll_back(session)
                if not wait:
                    if classify(error) in (Refusal.CONFLICT, Refusal.READ_ONLY):
                        self.count_retry(error)
                    raise
                retries = self._prepare_retry(error, retries, started_at)
                continue
            finally:
                with suppress(DBAPIError):  # See `_roll_back`.
                    session.close()
            return result, session

    def _run_and_commit(self, session: Session, work: Callable[[Session], T]) -> T:
        if self._commit_guard is not None:
            return self._commit_guard.run(session, lambda: _run_until_commit(session, work), commit)
        result = _run_until_commit(session, work)
        commit(session)
        return result

    def _prepare_retry(self, error: DBAPIError, retries: int, started_at: float) -> int:
        """Pause if needed and return the next attempt's number, or raise if a retry cannot help."""
        if _is_sqlite_busy(error):
            if time.monotonic() - started_at > SQLITE_WAIT_SECONDS:
                raise Overloaded from None
            self._sleep(random.uniform(0.005, 0.05))  # noqa: S311 - jitter, not a secret
            return retries
        refusal = classify(error)
        if refusal is None:
            raise error
        if refusal is Refusal.DISK_FULL and self._sqlite_lock is not None:
            with suppress(DBAPIError):  # It fails if the file itself must grow.
                checkpoint(self.engine)
                if not retries:  # Perhaps only the write-ahead log had no room.
                    return 1
        if refusal in _ATTEMPTS:
            self.count_retry(error, retries)
        if retries + 1 >= _ATTEMPTS.get(refusal, 1):
            _log_refusal(error, refusal)
            self.faults.record(error)
            raise build_refusal_error(error) from error
        if retries:
            self._sleep(random.uniform(0, 0.02 * 2**retries))  # noqa: S311 - jitter, not a secret
        return retries + 1


def _run_until_commit(session: Session, work: Callable[[Session], T]) -> T:
    """Run `work`, and then the writes that it has left for the end of the transaction."""
    result = work(session)
    session.flush()
    load_expired(session)
    run_before_commit(session)
    return result


def _roll_back(session: Session) -> None:
    # If ROLLBACK fails, the engine closes the connection, which has the same effect.
    with suppress(DBAPIError):
        session.rollback()


def _log_refusal(error: DBAPIError, refusal: Refusal) -> None:
    if refusal is Refusal.DISK_FULL:
        log.error(
            "The database has run out of disk space.",
            extra={"tag": "disk_full", "code": error_code(error)},
        )
    elif refusal is Refusal.DAMAGED:
        log.error(
            "The database file is damaged. Stop the server, and restore a backup with "
            "`restante db restore`.",
            extra={"tag": "database_damaged"},
        )
    elif refusal is not Refusal.CONFLICT:
        log.warning(
            "The database refused a transaction. Run `restante doctor` to find out why.",
            extra={"tag": "refused", "code": error_code(error), "cause": refusal.name.lower()},
            exc_info=error if refusal is Refusal.DENIED else None,  # It names the privilege.
        )


def is_lock_conflict(error: DBAPIError) -> bool:
    """Return whether a NOWAIT found its row locked (error 3572 on MySQL, 1205 on MariaDB).

    The caller must end the transaction, because `innodb_rollback_on_timeout` may have rolled it
    back already. To carry on past a locked row, use SKIP LOCKED.
    """
    return bool(error.orig and error.orig.args and error.orig.args[0] in (1205, 3572))


def commit(session: Session) -> None:
    """Commit the session.

    Raises:
        OutcomeUnknown: The connection, a proxy or the disk failed during COMMIT, or the server left
            its replication group (see `mysql.failover`). A server that is read-only or over a limit
            has certainly not committed, so its error is raised unchanged.
    """
    try:
        session.commit()
    except DBAPIError as error:
        at_commit = (error.statement or "").upper() in ("", "COMMIT")
        refusal = classify(error)
        has_failed = error.connection_invalidated or refusal in (
            Refusal.UNAVAILABLE,
            Refusal.DISK_ERROR,
        )
        if at_commit and has_failed and refusal not in (Refusal.READ_ONLY, Refusal.LIMIT):
            raise OutcomeUnknown from error
        raise


def _is_sqlite_busy(error: DBAPIError) -> bool:
    return type(error.orig).__module__ == "sqlite3" and "locked" in str(error.orig)
