"""Make the run inside a tool of `Agent.as_tool` durable.

Such a tool calls `Runner` itself, with an agent that only its closure holds. So that call is
redirected where `Runner` hands it to the process's default runner. All other calls pass through.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple, cast

from agents.run import AgentRunner, get_default_agent_runner, set_default_agent_runner


class NestedRunner(NamedTuple):
    """The functions that replace those of `Runner`."""

    run: Callable[..., Any]
    run_streamed: Callable[..., Any]


_nested: ContextVar[NestedRunner | None] = ContextVar("restante_nested_runner", default=None)


class _Redirection:
    def __init__(self, default: AgentRunner) -> None:
        self._default = default

    def __getattr__(self, name: str) -> Any:
        return getattr(self._default, name)

    async def run(self, *arguments: Any, **options: Any) -> Any:
        runner = _nested.get() or self._default
        with redirect_runs(None):
            return await runner.run(*arguments, **options)

    def run_streamed(self, *arguments: Any, **options: Any) -> Any:
        return (_nested.get() or self._default).run_streamed(*arguments, **options)


@contextmanager
def redirect_runs(runner: NestedRunner | None) -> Iterator[None]:
    """Give the block's calls of `Runner` to `runner`, if there is one."""
    default: object = get_default_agent_runner()
    if runner and not isinstance(default, _Redirection):
        set_default_agent_runner(cast("AgentRunner", _Redirection(get_default_agent_runner())))
    token = _nested.set(runner)
    try:
        yield
    finally:
        _nested.reset(token)
