"""Run a program's handler once, with the real `HandlerRun` of an SDK or without any adapter.

A runner gets the `program`, the model's `url`, the `event`, whether the run `is_plain`, its `number`,
and the length of the log to `stop_at`. It returns the `log`, whose entries are a kind, a name and a
detail, and the `outcome`. That is ack with a `result`, ask with a `question`, reject or fail with a
`reason`, or release.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import traceback
from contextlib import contextmanager, nullcontext
from contextvars import Context
from functools import partial
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

from restante_agent import Ack, AttemptFailed, Reject
from restante_agent._internal.handler_context import HandlerContext
from restante_agent.client import run_blocking
from restante_agent.job.delivery import RunningDelivery
from restante_agent.job.handler_run import HandlerRun, cancel_on_stop
from restante_agent.job.store import StepStore, save_all
from restante_agent.types import ClaimedEvent, StopReason, Waiting
from restante_agent.types.decoding import decode
from tests.sdk.js.node_tests import NEWEST_NODE, install_node, with_package_and_ai_sdk

PYTHON = {
    "pydantic_ai": ("pydantic_interpreter", "PydanticInterpreter"),
    "openai_agents": ("openai_interpreter", "OpenAIInterpreter"),
}
ADAPTERS = [*PYTHON, "ai_sdk"]
GRACE_SECONDS = 5


def _copy(value):
    return json.loads(json.dumps(value))


class _World(StepStore):
    """The log of one run, and its store."""

    def __init__(self, request):
        self.log, self.stop_at = [], request["stop_at"]
        self.delivery = RunningDelivery(decode(ClaimedEvent, _copy(request["event"])))
        self.delivery.step_store = self

    def record(self, kind, name, detail=None):
        self.log.append([kind, name, _copy(detail)])
        if len(self.log) == self.stop_at:
            self.delivery.stop(StopReason.SHUTDOWN)

    def is_ready(self, delivery):
        return True

    def start_saving(self, queue):
        self.start(partial(save_all, queue, self.save))

    async def save(self, delivery, steps):
        for step in steps:
            self.record("saved", step["name"], step["result"])

    def get_grace_seconds(self, delivery):
        return GRACE_SECONDS

    def start(self, work):
        run_blocking(work())

    async def execute(self, handler, *, is_async, scope=nullcontext):
        context = HandlerContext(self.delivery.event.event_id, delivery=self.delivery)
        run = HandlerRun(self.delivery, context, is_async=is_async)
        match action := await run.execute(handler, awaits=is_async, scope=scope):
            case Ack():
                return {"outcome": "ack", "result": action.result}
            case Waiting():
                question = {
                    name: getattr(action, name) for name in ("name", "step", "enclosing_steps")
                }
                question |= {
                    "to": action.question.recipients[0],
                    "payload": action.question.payload,
                }
                return {"outcome": "ask", "question": question}
            case Reject():
                return {"outcome": "reject", "reason": action.reason}
            case AttemptFailed():
                return {"outcome": "fail", "reason": "".join(traceback.format_exception(run.error))}
        return {"outcome": "release"}

    async def execute_async(self, handler):
        loop, tasks = asyncio.get_running_loop(), []

        def start(work):
            tasks.append(loop.create_task(work(), context=Context()))

        self.start = partial(loop.call_soon_threadsafe, start)
        scope = partial(cancel_on_stop, schedule=loop.call_soon_threadsafe)
        return await self.execute(handler, is_async=True, scope=scope)


class _PlainDelivery:
    def __init__(self, world):
        self.event, self.world = world.delivery.event, world

    async def step(self, name, function):
        return await function()

    async def ask(self, name, to, payload):
        self.world.record("asked", name)


def _run_plain(interpreter):
    try:
        return {"outcome": "ack", "result": asyncio.run(interpreter.handle())}
    except Exception:  # noqa: BLE001
        return {"outcome": "fail", "reason": traceback.format_exc()}


def _run_python(interpreter_class, request):
    world = _World(request)
    delivery = _PlainDelivery(world) if request["is_plain"] else world.delivery
    interpreter = interpreter_class(request, delivery, world)
    if request["is_plain"]:
        ending = _run_plain(interpreter)
    elif request["program"]["is_blocking"]:  # The handler has its own loop, as with `run_sync`.
        ending = run_blocking(
            world.execute(lambda _: asyncio.run(interpreter.handle()), is_async=False)
        )
    else:
        ending = asyncio.run(world.execute_async(lambda _: interpreter.handle()))
    return _copy(ending | {"log": world.log})


@contextmanager
def _start_javascript():
    with TemporaryDirectory() as name:
        folder, pipe = with_package_and_ai_sdk(Path(name)), subprocess.PIPE
        for path in Path(__file__).parent.glob("*.mjs"):
            shutil.copy(path, folder)
        command = [install_node(NEWEST_NODE), folder / "runner.mjs"]
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:

            def run(request):
                print(json.dumps(request), file=process.stdin, flush=True)
                return json.loads(process.stdout.readline())

            try:
                yield run
            finally:
                process.kill()


def start_runner(adapter):
    """Return a context manager for an adapter's runner. A framework takes seconds to import."""
    if adapter not in PYTHON:
        return _start_javascript()
    module, name = PYTHON[adapter]
    return nullcontext(
        partial(_run_python, getattr(import_module(f"{__package__}.{module}"), name))
    )
