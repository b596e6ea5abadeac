"""Run several requests in one transaction, so that they share one COMMIT.

The requests run strictly one after another. Row locks do not separate requests inside one
transaction, so interleaving them would let two requests read and overwrite the same row. Each
request sees the writes of the earlier ones, as if those had already committed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import Context
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError
from sqlalchemy.exc import TimeoutError as NoSlot
from sqlalchemy.orm import Session

from restante.errors import OutcomeUnknown, Overloaded, RestanteError
from restante.storage.driver import Answer
from restante.storage.transaction import Database, TransactionState, commit, run_before_commit
from restante.storage.unit import Unit

Work = Callable[[Session], Any]


class Spoilt(Exception):
    """The shared transaction was rolled back. Each request must run again in its own transaction."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one request: its return value and session, or the error that rejected it."""

    answer: Any = None
    session: Session | None = None
    refusal: RestanteError | None = None


def run_together(database: Database, works: Sequence[tuple[Work, Context]]) -> list[Outcome]:
    """Run requests in order, each in its own context, and commit them together.

    Returns:
        One outcome per request. A request that is rejected before its first write fails alone.
        All outcomes are `Overloaded` if no connection is free, and `OutcomeUnknown` if the
        connection breaks during COMMIT.

    Raises:
        Spoilt: Anything else went wrong. Nothing was committed.

    """
    shared = database.unit()
    try:
        shared.bare_connection()
        outcomes = _run_in_order(shared, works)
        commit(shared)
    except NoSlot:
        return [Outcome(refusal=Overloaded()) for _ in works]
    except OutcomeUnknown:
        return [Outcome(refusal=OutcomeUnknown()) for _ in works]
    except DBAPIError as error:
        database.count_retry(error)
        raise Spoilt from error
    finally:
        shared.close()
    return outcomes


def _run_in_order(shared: Unit, works: Sequence[tuple[Work, Context]]) -> list[Outcome]:
    return [context.run(_RequestSession(shared).run, work) for work, context in works]


class _RequestSession(Unit):
    """One request's view of the shared transaction, with its own `info` and commit hooks."""

    def __init__(self, shared: Unit) -> None:
        info = {**shared.info, TransactionState: TransactionState()}
        super().__init__(shared.bare_connection().engine, info)
        self._shared = shared
        self._may_have_written = False

    def run(self, work: Work) -> Outcome:
        """Run the request and its before-commit hooks."""
        try:
            answer = work(self)
            run_before_commit(self)
        except DBAPIError:
            raise
        except RestanteError as refusal:
            if self._may_have_written:
                raise Spoilt from refusal
            return Outcome(refusal=refusal)
        except Exception as error:
            raise Spoilt from error
        return Outcome(answer, self)

    def bare_connection(self) -> Connection:
        return self._shared.bare_connection()

    def connection(self, *_: Any, **__: Any) -> Connection:
        self._may_have_written = True
        return self._shared.connection()

    def later(self, *texts: str) -> None:
        self._may_have_written = True
        self._shared.later(*texts)

    def ask(self, *texts: str) -> list[Answer]:
        if not all(text.startswith("SELECT") for text in texts):
            self._may_have_written = True
        return self._shared.ask(*texts)
