"""A mistake in the program is reported at once, and no event is charged for it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from functools import partial, wraps
from pathlib import Path
from typing import Any

import pytest

from restante_agent import Agent, AsyncAgent, AsyncClient, Client, ConfigurationError, Reader
from restante_agent.callbacks import Receiver
from restante_agent.runner.listener.processes import check_command, parse_command
from tests.sdk.python.agents import make_agent, noop_handler
from tests.sdk.python.fake_responses import AGENT, BASE, SECRET
from tests.sdk.python.fake_server import FakeServer

pytestmark = pytest.mark.quick

CLIENT, ASYNC_CLIENT = Client(BASE, AGENT, SECRET), AsyncClient(BASE, AGENT, SECRET)


async def coroutine(*_: object) -> None:
    pass


def generator(_: object) -> Iterator[None]:
    yield


async def async_generator(_: object) -> AsyncIterator[None]:
    yield


class AsyncCallable:
    __call__ = coroutine


@pytest.mark.parametrize(
    ("create", "arguments", "options", "message"),
    [
        (Agent, (CLIENT, coroutine), {}, "Use AsyncAgent"),
        (Agent, (CLIENT, partial(AsyncCallable(), 1)), {}, "Use AsyncAgent"),
        (Agent, (CLIENT, generator), {}, "generator"),
        (Agent, (CLIENT, None), {}, "NoneType"),
        (Agent, (CLIENT, lambda: None), {}, "signature"),
        (Agent, (CLIENT, lambda _event, _context: None), {}, "'_context'"),
        (Agent, (ASYNC_CLIENT, noop_handler), {}, "with Client"),
        (Agent, (CLIENT, noop_handler), {"recovery": coroutine}, "recovery is an async"),
        (Agent, (CLIENT, noop_handler), {"projects": "mail"}, "must be a list"),
        (AsyncAgent, (ASYNC_CLIENT, noop_handler), {}, "async def"),
        (AsyncAgent, (ASYNC_CLIENT, async_generator), {}, "generator"),
        (AsyncAgent, (CLIENT, coroutine), {}, "with AsyncClient"),
        (Reader, (ASYNC_CLIENT,), {}, "with Client"),
        (Receiver, (coroutine,), {"secrets": ["secret"], "jwks": coroutine}, "jwks is an async"),
        (Receiver, (generator,), {"secrets": ["secret"]}, "generator"),
        (Receiver, (coroutine,), {"secrets": ["secret"], "client": "agt_1"}, "with Client"),
    ],
)
def test_wrong_argument_is_rejected(
    create: Any, arguments: Any, options: Any, message: str
) -> None:
    with pytest.raises(ConfigurationError, match=message):
        create(*arguments, **options)


def test_adapted_handlers_are_accepted() -> None:
    Agent(CLIENT, wraps(coroutine)(lambda delivery: asyncio.run(coroutine(delivery))))
    AsyncAgent(ASYNC_CLIENT, wraps(coroutine)(lambda delivery: coroutine(delivery, 1)))
    AsyncAgent(ASYNC_CLIENT, lambda delivery: coroutine(delivery, 1))
    AsyncAgent(ASYNC_CLIENT, partial(AsyncCallable(), 1))


@pytest.mark.parametrize("hidden", [coroutine, generator])
def test_hidden_mistake_stops_the_agent_and_costs_no_attempt(
    server: FakeServer, tmp_path: Path, hidden: Any
) -> None:
    rows = [server.inbox.rows[server.inbox.publish()] for _ in range(3)]
    with pytest.raises(ConfigurationError, match="has not run"):
        make_agent(server, lambda delivery: hidden(delivery.event), tmp_path).run(until_empty=True)
    assert {(row.status, row.event["attempts"]) for row in rows} == {("pending", 0)}


@pytest.mark.parametrize(
    "command",
    [
        'no-such-program -p "Why?"',
        'no-such-program -p "$(cat prompt.txt)"',
        "cat | A=1 no-such-program > out",
        "sh no-such-script.sh 2>&1",
        "FOO=1 no-such-program",
        "cat | | cat",
    ],
)
def test_command_that_cannot_work_is_rejected(command: str) -> None:
    with pytest.raises(ConfigurationError, match=r"no-such-|cannot be parsed"):
        check_command(parse_command(command))


@pytest.mark.parametrize(
    "command",
    [
        "cd elsewhere && sh handle.sh",
        "no-such-program || cat",
        'no-such-program "$(date)" || cat',
        "PATH=elsewhere:$PATH handle",
        'A="one two" cat > out',
        "FOO=1 cat",
        " FOO='one two' cat",
        "f() { cat; }; f",
        "$HANDLER | cat",
        "grep '|' file | cat",
        "grep --regexp='one | two' file | cat",
        'grep "\\" | two" file | cat',
    ],
)
def test_command_that_may_work_is_accepted(command: str) -> None:
    check_command(parse_command(command))
