"""Turn a job of `programs` into a Python handler. `interpreter.mjs` does the same in JavaScript.

The handler reports what it does to a world, which outlives its runs:

    world.record(kind, name)   Adds an entry to the job's log.
    world.count(kind, name)    Returns how many such entries the log has.
    world.tick_seconds         The unit of a function's work.

The code is written once, as coroutines. Those of `BlockingHandler` never suspend.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from contextvars import ContextVar, copy_context
from functools import partial

from restante_agent import AskFailed, Outage, Reject, Release
from restante_agent.client import run_blocking

TIMEOUT_TICKS = 10
_is_in_branch = ContextVar("is_in_branch", default=False)


class StepError(OSError):
    def __init__(self, message):
        super().__init__(message)
        self.response = object()  # A copy lacks it.


class Handler:
    """Has a method for each statement, which returns the results of the steps that it has called."""

    def __init__(self, job, delivery, world):
        self.job, self.delivery, self.world = job, delivery, world

    async def run(self, block):
        results = []
        for kind, *arguments in block:
            results += await getattr(self, f"run_{kind}")(*arguments)
        return results

    def take_failure(self, site):
        endings = self.job["failures"].get(site, [])[self.world.count("fail", site) :]
        if not endings:
            return None
        self.world.record("fail", site)
        return endings[0]

    async def run_step(self, site, name, body):
        async def work():
            self.world.record("call", site)
            results = await self.run(body)
            if ticks := self.job["ticks"].get(site):
                await self.sleep(ticks * self.world.tick_seconds)
            if (ending := self.take_failure(site)) == "hang":
                await self.hang()
            if ending:
                raise Outage("down", 1) if ending == "outage" else StepError("broken")
            self.world.record("effect", site)
            return [site, *results]

        result = await self.step(name, work)
        self.world.record("returned", name)
        return result

    async def run_ask(self, name, yes, no, caught=AskFailed):
        try:
            decision = (await self.ask(name, "approvals", self.build_question(name))).decision
        except caught:
            decision = None
        self.world.record("read", name)
        return await self.run(yes if decision == "accept" else no)

    def build_question(self, name):
        return {"text": name}

    async def run_need(self, name, yes, no):
        return await self.run_ask(name, yes, no, caught=())

    async def run_flag(self, name, yes, no):
        if name not in (self.delivery.event.answers or {}):
            return await self.run_ask(name, yes, no)
        self.world.record("skip", name)
        return await self.run(yes)

    async def attempt(self, block):
        """Return the results of a block and None, or else None and the error of its step."""
        try:
            return await self.run(block), None
        except* (StepError, Outage, TimeoutError) as group:
            error = group
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        return None, error

    async def run_try(self, body, fallback, after):
        results, error = await self.attempt(body)
        return await self.run(fallback) if error else results + await self.run(after)

    async def run_undo(self, ending, body, cleanup):
        results, error = await self.attempt(body)
        if error:
            await self.run(cleanup)
            raise Reject("undone") if ending == "reject" else error
        return results

    async def run_batch(self, site, ending, *items):
        attempts = [await self.attempt(item) for item in items]
        if any(error for _, error in attempts):
            self.world.record("own", site)
            raise Release(0.01) if ending == "release" else RuntimeError("incomplete")
        return [result for results, _ in attempts for result in results]

    async def run_flaky(self, site):
        if self.take_failure(site):
            self.world.record("own", site)
            raise RuntimeError("flaky")
        return []

    async def run_lock(self, name, body):
        async with self.lock(name):
            return await self.run(body)


class AsyncHandler(Handler):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.step, self.ask, self.sleep = self.delivery.step, self.delivery.ask, asyncio.sleep
        self.lock = defaultdict(asyncio.Lock).__getitem__

    def handle(self):
        return self.run(self.job["program"])

    async def hang(self):
        await self.sleep(2 * TIMEOUT_TICKS * self.world.tick_seconds)
        raise StepError("The timeout did not cancel the step.")

    async def run_timeout(self, body):
        seconds = TIMEOUT_TICKS * self.world.tick_seconds
        # In Python 3.11.2, a TaskGroup that has failed breaks the task's later `asyncio.timeout`.
        if len(str(body)) % 2 or asyncio.current_task().cancelling():
            return await asyncio.wait_for(self.run(body), seconds)
        async with asyncio.timeout(seconds):
            return await self.run(body)

    async def run_all(self, *branches):
        endings = await asyncio.gather(*map(self.run, branches), return_exceptions=True)
        for error in (ending for ending in endings if isinstance(ending, BaseException)):
            raise error
        return [result for results in endings for result in results]

    async def run_group(self, *branches):
        if len(str(branches)) % 2:  # The other branches go on after an error.
            endings = await asyncio.gather(*map(self.run, branches))
            return [result for results in endings for result in results]
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(self.run(branch)) for branch in branches]
        return [result for task in tasks for result in task.result()]


class BlockingHandler(Handler):
    """Runs branches in threads. Only those inside another branch get their caller's context."""

    make_lock = staticmethod(threading.Lock)

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.locks = {}

    def handle(self):
        return run_blocking(self.run(self.job["program"]))

    async def step(self, name, work):
        return self.delivery.step(name, lambda: run_blocking(work()))

    async def ask(self, *arguments):
        return self.delivery.ask(*arguments)

    async def sleep(self, seconds):
        time.sleep(seconds)  # noqa: ASYNC251

    async def hang(self):
        await self.sleep(TIMEOUT_TICKS * self.world.tick_seconds)
        raise TimeoutError  # Blocking code has its timeout inside the function.

    async def run_timeout(self, body):
        return await self.run(body)

    @asynccontextmanager
    async def lock(self, name):
        with self.locks.setdefault(name, self.make_lock()):
            yield

    def run_in_threads(self, functions):
        with ThreadPoolExecutor(len(functions)) as pool:
            return [pool.submit(function) for function in functions]

    async def run_all(self, *branches):
        def run_branch(branch):
            _is_in_branch.set(True)
            return run_blocking(self.run(branch))

        functions = [partial(run_branch, branch) for branch in branches]
        if _is_in_branch.get():
            functions = [partial(copy_context().run, function) for function in functions]
        futures = self.run_in_threads(functions)
        return [result for future in futures for result in future.result()]

    run_group = run_all
