"""The Python handlers of `office.py`. `job_handlers.mjs` has the same in JavaScript.

A payload has the `log` that its handler writes, and a generated `job` or the name of a `case`.
A process sends itself SIGNAL just after it has written SIGNAL_AFTER entries.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from pathlib import Path
from threading import Event, Timer

from tests.sdk.jobs.interpreter import AsyncHandler, BlockingHandler

TICK_SECONDS = 0.02
_written = itertools.count(1)
_timeout: ContextVar[asyncio.Timeout] = ContextVar("timeout")


def append_entry(log: Path, event_id: str, kind: str, name: str) -> None:
    with log.open("a") as file:
        file.write(json.dumps([time.time(), event_id, kind, name]) + "\n")


def read_entries(log: Path) -> list[list]:
    """Return the entries of a log, without one that is just being written."""
    return [json.loads(line) for line in log.read_text().split("\n")[:-1]]


class World:
    """The world of `interpreter`, in a file that an event shares with its copy."""

    tick_seconds = TICK_SECONDS

    def __init__(self, delivery):
        self.delivery, self.log = delivery, Path(delivery.payload["log"])

    def record(self, kind, name):
        append_entry(self.log, self.delivery.event_id, kind, name)
        if (number := next(_written)) == int(os.environ.get("SIGNAL_AFTER", "0")):
            target = os.getpid(), signal.Signals[os.environ["SIGNAL"]]
            Timer(number % 20 / 1000, os.kill, target).start()

    def count(self, kind, name):
        return self.log.read_text().count(f'"{kind}", "{name}"]')

    def ask(self, name, to, payload):
        """Ask a question that can be edited. It expires if the job says so, but only once."""
        is_new = name not in (self.delivery.event.answers or {})
        expires = is_new and self.delivery.payload["job"]["decisions"][name] == "expired"
        fields = {"expires_in_seconds": 1} if expires else {}
        return self.delivery.ask(name, to, payload | {"proposal": "Go on."}, **fields)


class _Blocking(BlockingHandler):
    async def ask(self, *arguments):
        return self.world.ask(*arguments)


class _Async(AsyncHandler):
    """A timeout expires only once its step hangs, so a slow machine cancels no other step."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.ask = self.world.ask

    async def run_timeout(self, body):
        async with asyncio.timeout(None) as timeout:
            _timeout.set(timeout)
            return await self.run(body)

    async def hang(self):
        _timeout.get().reschedule(asyncio.get_running_loop().time())
        await asyncio.Future()


def handle_blocking(delivery):
    world, payload = World(delivery), delivery.payload
    if "job" in payload:
        return _Blocking(payload["job"], delivery, world).handle()
    if payload["case"] == "threads":
        return _ask_in_threads(delivery, world)
    return asyncio.run(_ask_beside_a_step(delivery, world))


async def handle_async(delivery):
    world, payload = World(delivery), delivery.payload
    if "job" in payload:
        return await _Async(payload["job"], delivery, world).handle()
    return await _ask_beside_a_step(delivery, world)


async def _ask_beside_a_step(delivery, world):
    started = asyncio.Event()

    async def work():
        world.record("call", "long")
        started.set()
        await asyncio.sleep(delivery.payload["seconds"])
        return "worked"

    async def ask():
        if not delivery.event.answers:
            await started.wait()
        return (await delivery.ask("go", "approvals", {"text": "Go on?"})).decision

    if delivery.payload["case"] == "gather":
        return await asyncio.gather(delivery.step("long", work), ask())
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(delivery.step("long", work)), group.create_task(ask())]
    return [task.result() for task in tasks]


def _ask_in_threads(delivery, world):
    started = Event()

    def work():
        world.record("call", "long")
        started.set()
        time.sleep(delivery.payload["seconds"])
        return "worked"

    def ask():
        if not delivery.event.answers:
            started.wait()
        return delivery.ask("go", "approvals", {"text": "Go on?"}).decision

    with ThreadPoolExecutor(2) as pool:
        futures = [pool.submit(delivery.step, "long", work), pool.submit(ask)]
        return [future.result() for future in futures]
