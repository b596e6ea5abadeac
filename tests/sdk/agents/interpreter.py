"""Run the handler of a program in Python. A subclass runs its agents. interpreter.mjs is the same."""

from __future__ import annotations

import asyncio
import base64
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from functools import partial

from pydantic import BaseModel

from restante_agent import render_untrusted

CUSTOMERS = ["customer-a", "customer-b"]
IMAGE = base64.b64decode("iVBORw0KGgr/AAEC")


class Client:
    """A connection, whose state is no part of the context."""

    def __init__(self):
        self.requests = 0

    def close(self):
        pass


@dataclass
class Case:
    """The context of a run."""

    customer: str
    account: str = "default"
    notes: list = field(default_factory=list)
    extras: dict = field(default_factory=dict)
    client: Client = field(default_factory=Client)
    _cache: dict = field(default_factory=dict)


class Receipt(BaseModel):
    key: str
    day: date
    total: Decimal


class Answer(BaseModel):
    text: str


def describe_approval(tool_name, arguments, case):
    return {"to": "refunds", "text": f"Run {tool_name} for {case.customer}?"}


class Interpreter:
    """One run of a handler, which adds what happens to the `world`'s log.

    Without an adapter, `delivery` saves nothing and accepts everything.
    """

    def __init__(self, request, delivery, world):
        self.program, self.url, self.number = request["program"], request["url"], request["number"]
        self.is_plain, self.delivery, self.world = request["is_plain"], delivery, world
        self.approvals = describe_approval if self.program["describes_approvals"] else "approvals"

    def connect(self, library, client_class):
        """Return the real client of a provider."""

        async def record(_):
            self.world.record("request", "")

        http = library.DefaultAsyncHttpxClient(
            event_hooks={"request": [record]}, verify=False, trust_env=False
        )
        return client_class(base_url=self.url, api_key="unused", max_retries=0, http_client=http)

    async def run_agent(self, name, text, case, *, has_file=False, history=None):
        """Return the `output` and the `usage` of a run as JSON, and its history."""
        raise NotImplementedError

    async def handle(self):
        async with self.client:
            return [await self.perform(n, item) for n, item in enumerate(self.program["handler"])]

    async def perform(self, number, statement):
        result = await getattr(self, f"perform_{statement['kind']}")(statement, *statement["runs"])
        if statement["then"] == "ask":
            await self.delivery.ask(
                f"review-{number}", "approvals", {"text": "OK?", "proposal": result}
            )
        if statement["then"] == "send":
            name = f"send-{number}"
            await self.delivery.step(name, partial(self.send, name, result))
        return result

    async def send(self, name, result):
        self.world.record("sent", name, result)

    async def start(self, run, customer, history=None):
        text = f"Help {customer if run['names_customer'] else 'them'}. [script {run['script']}]"
        if run["is_untrusted"]:
            text += f"\n{render_untrusted(self.delivery.event)}"
        options = {"has_file": run["has_file"], "history": history}
        return await self.run_agent(run["agent"], text, Case(customer), **options)

    async def perform_run(self, _, run, customer=CUSTOMERS[0]):
        async def work():
            return (await self.start(run, customer))[0]

        name = f"run-{run['script']}-{customer}"
        return await (self.delivery.step(name, work) if run["in_step"] else work())

    async def perform_conversation(self, _, first, second):
        result, history = await self.start(first, CUSTOMERS[0])
        return [result, (await self.start(second, CUSTOMERS[0], history))[0]]

    async def perform_parallel(self, statement, *runs):
        return list(await asyncio.gather(*(self.perform_run(statement, run) for run in runs)))

    async def perform_each(self, statement, run):
        async def read_list():
            guard, is_late = statement["guard"], self.number >= statement["changes_in_run"]
            return CUSTOMERS[::-1] if is_late and guard != "fixed list" else CUSTOMERS

        if statement["guard"] == "list in step":
            read_list = partial(self.delivery.step, f"list-{run['script']}", read_list)
        return {name: await self.perform_run(statement, run, name) for name in await read_list()}

    async def perform_catch(self, statement, run):
        try:
            return await self.perform_run(statement, run)
        except Exception as error:  # noqa: BLE001
            question = {"text": f"Go on after {type(error).__name__}?"}
            await self.delivery.ask(f"failed-{run['script']}", "approvals", question)
            return question

    def write_instructions(self, name, case):
        return f"You are {name}. You serve {case.customer}."

    def decide(self, key):
        """Return whether a person lets a tool run, without an adapter."""
        self.world.record("asked", key)
        return self.program["decisions"][key] in ("accept", "edit")

    def use_tool(self, tool, case, key, amount, mark):
        """Record a tool's call, and return its result. A subclass builds files and errors."""
        seen = [case.customer, case.account, list(case.notes), dict(case.extras)]
        self.world.record("tool", key, [tool["name"], amount, mark, *seen])
        match tool["effect"]:
            case "assign":
                case.account = key
            case "append":
                case.notes.append(key)
            case "new key":
                case.extras["coupon"] = key
            case "cache":
                case._cache[key] = amount
            case "client":
                case.client.requests += 1
        return {
            "data": {"zone": "Zürich", "amount": amount, "lines": [1.0, None, (key, True)]},
            "typed": Receipt(key=key, day=date(2027, 1, 9), total=Decimal("1.50")),
            "number": {"nanoseconds": 1_800_000_000_123_456_789},
        }.get(tool["result"], f"Did {key} with {amount} on {case.account} of {case.customer}.")


async def pass_ticks(count):
    """Let the event loop run, so that parallel tools end in various orders."""
    for _ in range(count):
        await asyncio.sleep(0)
