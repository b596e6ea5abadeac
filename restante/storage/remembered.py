"""Read a value once for a page whose parts each ask for it."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from sqlalchemy.orm import Session

from restante.storage.transaction import TransactionLocal

P = ParamSpec("P")
T = TypeVar("T")

_RESULTS = TransactionLocal[dict[Any, Any]]()


def remember_reads(session: Session) -> None:
    """Turn on `remembered` for the rest of a transaction, which must neither write nor lock."""
    _RESULTS.setdefault(session, {})


def remembered(read: Callable[Concatenate[Session, P], T]) -> Callable[Concatenate[Session, P], T]:
    """Decorate a function with hashable arguments, whose result no caller changes."""

    @wraps(read)
    def wrapper(session: Session, /, *args: P.args, **kwargs: P.kwargs) -> T:
        if (results := _RESULTS.get(session)) is None:
            return read(session, *args, **kwargs)
        if (key := (read, *args, *kwargs.items())) not in results:
            results[key] = read(session, *args, **kwargs)
        result: T = results[key]
        return result

    return wrapper
