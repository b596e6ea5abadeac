"""Run a generated handler once with the real `HandlerRun` of an SDK, on a simulated clock."""

from __future__ import annotations

import asyncio
import json
import subprocess
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from contextvars import Context
from pathlib import Path
from selectors import DefaultSelector
from unittest.mock import patch

from greenlet import getcurrent, greenlet

from restante_agent import Ack, AttemptFailed, Reject
from restante_agent._internal import event_loops
from restante_agent._internal.handler_context import HandlerContext
from restante_agent.client import run_blocking
from restante_agent.job import calls, steps
from restante_agent.job.delivery import RunningDelivery
from restante_agent.job.handler_run import HandlerRun, cancel_on_stop
from restante_agent.job.store import StepStore, save_all
from restante_agent.types import ClaimedEvent, StopReason, Waiting
from restante_agent.types.decoding import decode
from tests.sdk.jobs.interpreter import AsyncHandler, BlockingHandler
from tests.sdk.jobs.server import Runner
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable

LEASE_SECONDS, SAVE_SECONDS = 60, 0.01
EVENT = {
    "event_id": "evt_1",
    "project": "p",
    "type": "t",
    "status": "claimed",
    "claim_generation": 1,
}


class DeadlockError(Exception):
    pass


class World(StepStore):
    """The world of `interpreter`, and the store of one run."""

    tick_seconds = 0.4

    def __init__(self, request):
        self.counts, self.fault, self.log = Counter(request["counts"]), request["fault"], []
        event = json.loads(json.dumps(EVENT | request["event"]))
        self.delivery = RunningDelivery(decode(ClaimedEvent, event))
        self.delivery.step_store, self.is_shutting_down = self, False

    def record(self, kind, name, *result):
        self.log.append([kind, name, *result])
        self.counts[f"{kind} {name}"] += 1
        self.is_shutting_down |= self.fault == ("shutdown", len(self.log))
        if self.fault == ("stop", len(self.log)):
            self.delivery.stop(StopReason.SHUTDOWN)

    def count(self, kind, name):
        return self.counts[f"{kind} {name}"]

    def is_ready(self, delivery):
        return True

    def start_saving(self, queue):
        self.start(lambda: save_all(queue, self.save))

    async def save(self, delivery, group):
        await self.sleep(SAVE_SECONDS)
        for step in group:
            self.record("saved", step["name"], json.loads(json.dumps(step["result"])))

    def stop_if_shutting_down(self, delivery):
        if self.is_shutting_down:
            delivery.stop(StopReason.SHUTDOWN)

    def get_grace_seconds(self, delivery):
        return LEASE_SECONDS

    async def execute(self, handler, **options):
        context = HandlerContext("evt_1", delivery=self.delivery)
        run = HandlerRun(self.delivery, context, is_async=options["awaits"])
        match action := await run.execute(lambda _: handler.handle(), **options):
            case Ack():
                return {"outcome": "ack", "result": action.result}
            case Waiting():
                names = ("name", "step", "enclosing_steps")
                return {"outcome": "ask", "question": {n: getattr(action, n) for n in names}}
            case Reject():
                return {"outcome": "reject", "reason": action.reason}
            case AttemptFailed():
                return {"outcome": "fail", "reason": str(action)}
        return {"outcome": "release"}


class _SkippingSelector(DefaultSelector):
    """Moves the clock instead of waiting."""

    now = 0.0

    def select(self, timeout=None):
        if timeout is None:
            raise DeadlockError
        self.now += timeout or 1e-5  # AnyIO keeps the loop busy during a cancellation.
        return []


def work_for(seconds, result=None):
    """Let simulated time pass in a handler of `run_async`."""
    return asyncio.sleep(seconds, result)


def run_async(request, make_handler=AsyncHandler):
    loop = asyncio.SelectorEventLoop(selector := _SkippingSelector())
    loop.time = lambda: selector.now
    loop.set_exception_handler(lambda *_: None)  # A handler can abandon a branch that has failed.
    world = World(request)
    world.sleep, tasks = asyncio.sleep, []
    world.start = lambda job: tasks.append(loop.create_task(job(), context=Context()))
    handler = make_handler(request["job"], world.delivery, world)
    with (
        patch.object(calls, "monotonic", loop.time),
        patch.object(steps, "monotonic", loop.time),
    ):
        try:
            ending = loop.run_until_complete(
                world.execute(handler, awaits=True, scope=cancel_on_stop)
            )
        except DeadlockError:
            ending = {"outcome": "reject", "reason": "deadlock"}
        ending["log"] = list(world.log)
        while left := asyncio.all_tasks(loop):
            loop.call_soon(lambda: [task.cancel() for task in left])
            loop.run_until_complete(asyncio.wait(left, timeout=1))
        loop.close()
    return ending


class _Thread(greenlet):
    def is_alive(self):
        return not self.dead


class _Threads:
    """Threads that take turns, so that a seed gives one result. A greenlet has its own context."""

    def __init__(self):
        self.now, self.main, self.waiting = 0.0, getcurrent(), []

    def submit(self, function):
        future = Future()

        def run():
            try:
                future.set_result(function())
            except BaseException as error:  # noqa: BLE001
                future.set_exception(error)

        self.waiting.append((_Thread(run, self.main), [], self.now))
        return future

    def wait(self, futures, seconds=None):
        if not any(future.done() for future in futures):
            deadline = None if seconds is None else self.now + seconds
            self.waiting.append((getcurrent(), futures, deadline))
            self.main.switch()

    async def sleep(self, seconds):
        self.wait([], seconds)

    def run(self, function):
        result = self.submit(function)
        while not result.done():
            ready = [w for w in self.waiting if any(f.done() for f in w[1]) or w[2] == self.now]
            if not ready:
                if not (deadlines := [w[2] for w in self.waiting if w[2] is not None]):
                    raise DeadlockError
                self.now = min(deadlines)
                continue
            self.waiting.remove(ready[0])
            ready[0][0].switch()
        return result.result()


class _SimulatedHandler(BlockingHandler):
    def __init__(self, job, delivery, world):
        super().__init__(job, delivery, world)
        self.threads, self.sleep = world.threads, world.sleep

    async def run_lock(self, name, body):
        previous, self.locks[name] = self.locks.get(name), (released := Future())
        if previous is not None:
            self.threads.wait([previous])
        try:
            return await self.run(body)
        finally:
            released.set_result(None)

    def run_in_threads(self, functions):
        futures = list(map(self.threads.submit, functions))
        for future in futures:
            self.threads.wait([future])
        return futures


def run_in_threads(request, make_handler=_SimulatedHandler):
    world, threads = World(request), _Threads()
    world.threads, world.sleep = threads, threads.sleep
    handler = make_handler(request["job"], world.delivery, world)
    world.start = lambda job: run_blocking(job())
    with ExitStack() as stack:
        stack.enter_context(patch.object(calls, "monotonic", lambda: threads.now))
        stack.enter_context(patch.object(calls, "current_thread", getcurrent))
        stack.enter_context(patch.object(steps, "monotonic", lambda: threads.now))
        stack.enter_context(patch.object(event_loops, "wait", threads.wait))
        try:
            ending = threads.run(lambda: run_blocking(world.execute(handler, awaits=False)))
        except DeadlockError:
            ending = {"outcome": "reject", "reason": "deadlock"}
    return ending | {"log": world.log}


@contextmanager
def start_javascript(*arguments: str) -> Iterator[Runner]:
    command = [skip_if_unavailable(node), Path(__file__).with_name("runner.mjs"), *arguments]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:

        def run(request):
            print(json.dumps(request), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        yield run
