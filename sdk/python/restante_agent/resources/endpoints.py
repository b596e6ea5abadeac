"""Turn a method that builds a `Call` into a blocking or an async method of a client.

Each endpoint is written once. `Mode` tells type checkers what its method returns.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, Concatenate, Generic, Literal, ParamSpec, Protocol, TypeVar, cast, overload

from restante_agent._internal.checks import call_with_usage
from restante_agent._internal.tracebacks import hide_locals
from restante_agent.protocol.session import ApiSession
from restante_agent.resources.base import Call, quote_segment

P = ParamSpec("P")
T = TypeVar("T")
Mode = TypeVar("Mode")
Blocking = Literal["blocking"]
Async = Literal["async"]
Unsent = Literal["unsent"]


class Resource(Generic[Mode]):
    """A group of endpoints. Without `send`, they return their calls unsent."""

    def __init__(self, session: ApiSession, send: Callable[[Any], Any] = lambda call: call) -> None:
        self.session, self._sender = session, send

    def _send(self, call: Call[Any]) -> Any:
        return self._sender(call)

    def _path(self, suffix: str, agent_id: str | None = None) -> str:
        owner = self.session.require_agent_id() if agent_id is None else agent_id
        return f"/api/v1/agents/{quote_segment(owner, 'agent_id')}/{suffix}"


class Endpoint(Protocol[P, T]):
    """A method as type checkers see it. At run time, it is an ordinary function."""

    @overload
    def __get__(self, of: Resource[Blocking], owner: Any) -> Callable[P, T]: ...
    @overload
    def __get__(self, of: Resource[Async], owner: Any) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def __get__(self, of: Resource[Unsent], owner: Any) -> Callable[P, Call[T]]: ...
    @overload
    def __get__(self, of: None, owner: Any) -> Callable[Concatenate[Any, P], Any]: ...


def endpoint(build: Callable[Concatenate[Any, P], Call[T]]) -> Endpoint[P, T]:
    """Decorate a method of a `Resource`, so that it sends the call that it builds."""

    @hide_locals
    def method(self: Resource[Any], /, *args: P.args, **kwargs: P.kwargs) -> Any:
        return self._send(call_with_usage(build, self, *args, **kwargs))

    return cast("Endpoint[P, T]", wraps(show_result_type(build))(method))


def show_result_type(build: Callable[P, T]) -> Callable[P, T]:
    """Make `help` show the result of a function's `Call` or `Exchange` as its return type."""
    hints = build.__annotations__
    hints["return"] = re.sub(r"^(?:Call|Exchange)\[(.*)\]$", r"\1", hints["return"])
    return build


def await_endpoints(kind: type[T]) -> type[T]:
    """Make a class's endpoints coroutine functions, which frameworks and mocks check for."""

    def wrap(send: Callable[..., Any]) -> Callable[..., Any]:
        @hide_locals
        async def method(*args: Any, **kwargs: Any) -> Any:
            return await send(*args, **kwargs)

        return wraps(send)(method)

    for name, function in inspect.getmembers(kind, inspect.isfunction):
        if hasattr(function, "__wrapped__") and not name.startswith("_"):
            setattr(kind, name, wrap(function))
    return kind


def make_async_class(kind: type[T]) -> type[T]:
    """Return the subclass of a resource that an async client uses."""
    return await_endpoints(type(f"Async{kind.__name__}", (kind,), {"__doc__": kind.__doc__}))
