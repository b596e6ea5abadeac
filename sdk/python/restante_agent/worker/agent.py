"""`Agent` and `AsyncAgent`, which run the worker with threads and with async tasks."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from contextvars import copy_context
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from queue import SimpleQueue
from random import Random
from threading import Condition, Thread, current_thread, get_ident
from typing import Any, Generic, NamedTuple, TypeVar

import anyio
from anyio.abc import TaskGroup

from restante_agent._internal.checks import (
    USE_ASYNC_AGENT,
    check_async_handler,
    check_blocking_function,
    check_client,
    check_outage_errors,
    hide_private_bases,
    hide_private_parameters,
)
from restante_agent._internal.clock import Clock, SystemClock
from restante_agent._internal.event_loops import call_in_task, get_call_soon
from restante_agent._internal.process_state import identify_process
from restante_agent._internal.state_directory import (
    consumer_name,
    find_worker_directory,
    state_directory,
)
from restante_agent.auth.tokens import MissingCredentials
from restante_agent.client import AsyncApi, AsyncClient, BlockingAdapter, Client, run_blocking
from restante_agent.errors import ConfigurationError
from restante_agent.job.delivery import Delivery
from restante_agent.job.handler_run import await_in_context, cancel_on_stop
from restante_agent.job.store import Work
from restante_agent.types import Summary
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.journal import Journal
from restante_agent.worker.loop import (
    GIVE_UP_SECONDS,
    MAX_WAITING,
    Recovery,
    Runtime,
    Worker,
    WorkerConfig,
)
from restante_agent.worker.signals import stop_at_exit, stop_on_signals
from restante_agent.worker.state import AsyncCondition, WorkerState

ClientT = TypeVar("ClientT", bound=Client | AsyncClient)
ResultT = TypeVar("ResultT")
Handler = Callable[..., Any]

_SHUTDOWN_SECONDS = 30.0
"""How long an exiting process waits for a worker's last requests, beyond `drain_seconds`."""


class _Run(NamedTuple):
    runtime: Runtime
    state: WorkerState
    directory: Path | None

    @property
    def is_stopping(self) -> bool:
        return self.state.stopping

    def stop(self, source: str) -> None:
        self.runtime.call_from_anywhere(partial(self.state.stop, source))


_runs: dict[tuple[object, _BaseAgent[Any, Any]], _Run] = {}
"""The current runs, by process and agent. A forked child also sees those of its ancestors."""


class _BaseAgent(Generic[ClientT, ResultT]):
    @hide_private_parameters
    def __init__(
        self,
        client: ClientT,
        handler: Callable[[Delivery], ResultT],
        *,
        concurrency: int = 1,
        max_waiting: int = MAX_WAITING,
        lease_seconds: int = 60,
        projects: Sequence[str] | None = None,
        consumer: str | None = None,
        state_dir: Path | None = None,
        drain_seconds: float = 20.0,
        recovery: Recovery | None = None,
        stream: bool = True,
        prefetch: bool = True,
        send_traces: bool = True,
        outage_errors: Sequence[type[Exception]] = (),
        _clock: Clock | None = None,
        _random: Random | None = None,
    ) -> None:
        self._client, self._handler = self._adapt(client, handler)
        self._config = WorkerConfig(
            concurrency=concurrency,
            max_waiting=max_waiting,
            lease_seconds=lease_seconds,
            projects=projects,
            drain_seconds=drain_seconds,
            recovery=recovery,
            stream=stream,
            prefetch=prefetch,
            send_traces=send_traces,
            outage_errors=check_outage_errors(outage_errors),
        )
        self._consumer, self._clock, self._random = consumer, _clock or SystemClock(), _random
        self._is_stop_requested = False
        self._state_root = state_dir
        if not isinstance(client.session.credentials, MissingCredentials):
            client.session.require_agent_id()

    @cached_property
    def state_dir(self) -> Path:
        """The directory of this agent's journal."""
        client = self._client
        return state_directory(client.session.base_url, client.agent_id, self._state_root)

    def _adapt(self, client: ClientT, handler: Handler) -> tuple[AsyncApi, Handler]:
        """Check the client and the handler, and return them as the worker calls them."""
        raise NotImplementedError

    def stop(self) -> None:
        """Stop claiming and let running handlers finish. A second call does not wait for them.

        This is safe to call from any thread, also before `run`.
        """
        self._is_stop_requested = True
        if run := _runs.get((identify_process(), self)):
            run.stop("application")

    @contextmanager
    def _open_worker(
        self, runtime: Runtime, give_up: float | None, *, until_empty: bool, signals: bool
    ) -> Iterator[Worker]:
        session = self._client.session
        directory = find_worker_directory(session.base_url, self._client.agent_id, self._state_root)
        timeout = give_up if until_empty else None
        config = replace(self._config, until_empty=until_empty, give_up_seconds=timeout)
        state = WorkerState(
            clock=self._clock,
            random=self._random or Random(),  # noqa: S311 - only used for jitter
            changed=AsyncCondition() if runtime.is_async else Condition(),
            waits_for_access=not until_empty,
        )
        key, run = (identify_process(), self), _Run(runtime, state, directory)
        if _runs.setdefault(key, run) is not run:
            raise ConfigurationError("This agent is already running. Wait for run() to return.")
        try:
            if self._is_stop_requested:
                state.stop()
            exit_seconds = config.drain_seconds + _SHUTDOWN_SECONDS
            with (
                nullcontext() if until_empty else stop_at_exit(run, exit_seconds),
                consumer_name(directory, self._consumer) as consumer,
                closing(Journal(_choose_journal(directory) if directory else None)) as journal,
                stop_on_signals(run) if signals else nullcontext(),
            ):
                yield Worker(self._client, self._handler, runtime, state, journal, consumer, config)
        finally:
            del _runs[key]
            self._is_stop_requested = False


def _choose_journal(directory: Path) -> Path:
    """Return the journal's path. SQLite cannot lock a file that was open when the process forked."""
    processes = {
        process for (process, _), run in _runs.copy().items() if run.directory == directory
    }
    ancestors = len(processes) - 1
    return directory / (f"record-{ancestors}.sqlite3" if ancestors else "record.sqlite3")


@hide_private_bases
class Agent(_BaseAgent[Client, object]):
    """A worker that claims events, renews their leases, calls a handler and settles them.

    >>> def handle(delivery):
    ...     return {"length": len(delivery.event.payload)}
    >>> Agent(Client(), handle).run()

    Args:
        client: A client with the agent's credentials.
        handler: Receives a `Delivery`. It returns a result (any JSON value, dataclass or Pydantic
            model, or None) to acknowledge the event, or an outcome: `AttemptFailed`, `Release`,
            `Reject`, `Outage` or `Turn`. Any other exception fails the attempt, and the event
            is retried up to the `max_attempts` that its publisher chose.
        concurrency: The number of handler threads, from 1 to 1,000.
        max_waiting: How many handlers may wait in `Client.ask` without counting towards
            `concurrency`, from 0 to 1,000. Other events start meanwhile, so a handler that asks
            must be thread-safe. With 0, two agents that ask each other wait until a timeout.
        lease_seconds: The lease length, from 1 to 43,200. Leases are renewed in the background
            and resumed after a sleep, so it has to cover only server downtime.
        projects: Claim only events of these projects.
        consumer: The name that holds the leases. The default starts with the host's name, and is
            unique among running workers.
        state_dir: Where to keep the journal of completed events. The default is the user's state
            directory, or memory if that cannot be written.
        drain_seconds: How long running handlers may continue after a stop.
        recovery: Called as ``recovery(error, state)`` after `CursorGone`, before work continues.
            `state` is None if the agent cannot fetch it.
        stream: Listen to the notification stream. If false, the agent only polls.
        prefetch: While the handler is fast, claim up to 250 events at once. An event that has not
            started after 0.1 seconds is released. If false, claim only for free handlers.
        send_traces: Send the stack trace of a failed attempt. The console shows it, and the
            event's sender never gets it.
        outage_errors: Exception classes that count as an `Outage`, such as a model provider's
            connection and rate limit errors.

    Raises:
        ConfigurationError: An option is out of range, the client is async or has no inbox, or the
            handler is async, is a generator or does not take one argument.

    """

    def _adapt(self, client: Client, handler: Handler) -> tuple[AsyncApi, Handler]:
        check_blocking_function(handler, "handler", "delivery", remedy=USE_ASYNC_AGENT)
        check_client(client, Client, "Agent")
        return BlockingAdapter(client), handler

    def run(
        self,
        *,
        until_empty: bool = False,
        give_up_seconds: float | None = GIVE_UP_SECONDS,
        handle_signals: bool = True,
    ) -> Summary:
        """Handle events until the agent is stopped, and return the number of each outcome.

        In another thread, a run without `until_empty` also stops when the main thread ends.

        Args:
            until_empty: Return when no event is claimable and all events are settled.
            give_up_seconds: With `until_empty`, how long to retry an unavailable server or wait out
                an outage before the error is raised. None retries forever.
            handle_signals: Call `stop` on SIGTERM and SIGINT, after the application's own signal
                handler. This works only in the main thread.

        Raises:
            Outage: With `until_empty`, events remain in the inbox because of an outage.
            RestanteError: Retrying cannot help, as with `NotFound` or `ConfigurationError`. Access
                errors are raised only if the agent never had access, or with `until_empty`.
                Otherwise the agent waits until a member restores its access.

        """
        runtime = ThreadRuntime(self._config.concurrency)
        opening = self._open_worker(
            runtime, give_up_seconds, until_empty=until_empty, signals=handle_signals
        )
        with opening as worker, runtime.running():
            return run_blocking(worker.run())


@hide_private_bases
class AsyncAgent(_BaseAgent[AsyncClient, Awaitable[object]]):
    """An `Agent` with an async handler, which is cancelled when its delivery is stopped.

    >>> async def handle(delivery):
    ...     return {"ok": True}
    >>> await AsyncAgent(client, handle, concurrency=20).run(handle_signals=True)

    It takes an `AsyncClient`. Its other arguments and its errors are those of `Agent`.
    """

    def _adapt(self, client: AsyncClient, handler: Handler) -> tuple[AsyncApi, Handler]:
        check_async_handler(handler)
        check_client(client, AsyncClient, "AsyncAgent")
        return client, partial(_call_in_new_context, handler)

    async def run(
        self,
        *,
        until_empty: bool = False,
        give_up_seconds: float | None = GIVE_UP_SECONDS,
        handle_signals: bool = False,
    ) -> Summary:
        """Handle events like `Agent.run`, but leave signals to the application by default.

        Pass ``handle_signals=True`` in a standalone worker, so that SIGTERM and SIGINT let running
        handlers finish. An application that handles signals itself calls `stop` instead.
        """
        result: Summary | Exception = RuntimeError(
            "The agent stopped because a handler's task was cancelled. For a time limit, use "
            "asyncio.timeout(). To stop the agent, call stop()."
        )
        group = anyio.create_task_group()
        runtime = TaskRuntime(group)
        with self._open_worker(
            runtime, give_up_seconds, until_empty=until_empty, signals=handle_signals
        ) as worker:
            async with group:
                try:
                    result = await worker.run()
                except Exception as error:  # noqa: BLE001 - raised below, not as an ExceptionGroup
                    result = error
                finally:
                    runtime.cancel_loops()
                group.cancel_scope.cancel()
        if isinstance(result, Exception):
            raise result
        return result


class ThreadRuntime:
    """Runs each background loop in its own thread, and handlers in a pool of threads.

    The threads are daemons, so that a handler that ignores a stop cannot keep the process alive.
    """

    is_async = False

    def __init__(self, pool_size: int) -> None:
        self._pool_size = pool_size
        self._queue: SimpleQueue[Work | None] = SimpleQueue()
        self._threads: set[Thread] = set()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Start the pool, and wait briefly for all threads when the block ends."""
        try:
            for _ in range(self._pool_size):
                self.start(self._run_submitted_jobs)
            yield
        finally:
            for _ in range(self._pool_size):
                self._queue.put(None)
            for thread in self._threads.copy():
                with suppress(RuntimeError):  # A late handler is just starting it.
                    thread.join(timeout=1.0)

    def start(self, job: Work) -> None:
        def run() -> None:
            try:
                run_blocking(job())
            finally:
                self._threads.discard(current_thread())

        thread = Thread(target=run, daemon=True, name="restante")
        self._threads.add(thread)
        thread.start()

    def submit(self, job: Work, *, busy_slots: int) -> None:
        while self._pool_size < busy_slots:  # Some handlers wait for other agents.
            self._pool_size += 1
            self.start(self._run_submitted_jobs)
        self._queue.put(job)

    def call_from_anywhere(self, function: Callable[[], None]) -> None:
        function()

    async def run_io(self, function: Callable[[], None]) -> None:
        function()

    def cancel_on_stop(self, delivery: WorkerDelivery) -> AbstractContextManager[None]:
        return nullcontext()  # A thread cannot be cancelled. The handler checks `delivery.stopped`.

    def shield(self) -> AbstractContextManager[None]:
        return nullcontext()

    async def _run_submitted_jobs(self) -> None:
        while (job := self._queue.get()) is not None:
            await job()


class TaskRuntime:
    """Runs background loops and handlers as tasks of one task group."""

    is_async = True

    def __init__(self, group: TaskGroup) -> None:
        self._group, self._thread = group, get_ident()
        self._loops: set[anyio.CancelScope] = set()
        self._call_soon = get_call_soon()

    def start(self, job: Work) -> None:
        # The loops outlive a cancellation of the run, because its shutdown still settles events.
        scope = anyio.CancelScope(shield=True)
        self._loops.add(scope)

        async def run() -> None:
            with scope:
                await job()
            self._loops.remove(scope)

        self._group.start_soon(run)

    def cancel_loops(self) -> None:
        for scope in self._loops:
            scope.cancel()

    def submit(self, job: Work, *, busy_slots: int) -> None:
        self._group.start_soon(job)

    def call_from_anywhere(self, function: Callable[[], None]) -> None:
        if get_ident() == self._thread:
            function()
            return
        with suppress(RuntimeError):  # The event loop has ended.
            self._call_soon(lambda: call_in_task(function))

    async def run_io(self, function: Callable[[], None]) -> None:
        await anyio.to_thread.run_sync(function)

    def cancel_on_stop(self, delivery: WorkerDelivery) -> AbstractContextManager[None]:
        return cancel_on_stop(delivery)

    def shield(self) -> anyio.CancelScope:
        return anyio.CancelScope(shield=True)


def _call_in_new_context(handler: Callable[[Delivery], object], delivery: WorkerDelivery) -> object:
    """Give a handler its own context variables, without the cost of a task for each event."""
    context = copy_context()
    returned = context.run(handler, delivery)
    is_async = inspect.isawaitable(returned)
    return await_in_context(returned, context, delivery) if is_async else returned
