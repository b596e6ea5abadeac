"""Applications that fork, handle signals or start event loops. Each runs in its own process."""

from __future__ import annotations

import asyncio
import atexit
import gc
import logging
import multiprocessing
import os
import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing
from functools import partial
from multiprocessing.process import BaseProcess
from threading import Event, Thread, active_count, main_thread
from typing import Any

import psutil

from restante_agent import (
    Agent,
    AsyncAgent,
    AsyncClient,
    Client,
    Delivery,
    NotFound,
    Publication,
    Reader,
)
from restante_agent._internal.state_directory import consumer_name, state_root
from restante_agent.auth.store import find_login

FORK = multiprocessing.get_context("fork")
UNCLOSED: list[Client] = []


def fork(target: Callable[[], object]) -> BaseProcess:
    child = FORK.Process(target=target, daemon=True)
    child.start()
    return child


def expect_exit(child: BaseProcess, code: int = 0) -> None:
    child.join(20)
    child.kill()
    assert child.exitcode == code, child.exitcode


def connect_and_publish() -> Client:
    client = Client()
    client.publish(Publication(recipients=[client.agent_id], payload={"type": "note"}))
    return client


def forked_children_get_their_own_responses() -> None:
    def read(number: int) -> None:
        with client:
            assert {client.memory.get(f"key{number}").value for _ in range(40)} == {number}

    client = Client()
    for number in range(4):
        client.memory.put(f"key{number}", number)
    for child in [fork(partial(read, number)) for number in range(4)]:
        expect_exit(child)
    read(0)


def fork_during_a_token_refresh_blocks_nobody() -> None:
    waiting, forked, login = Event(), FORK.Event(), find_login(None, None)

    def wait_for_lock(_: float) -> None:
        waiting.set()
        forked.wait()

    def call_after_parent() -> None:
        done.wait()
        client.inbox.stats()
        assert login.try_lock()

    client, done = (
        Client(login.base_url, _login=login, _sleep=wait_for_lock, sign=True),
        FORK.Event(),
    )
    assert login.try_lock()
    with client, ThreadPoolExecutor() as pool:
        call = pool.submit(client.inbox.stats)
        waiting.wait()
        child = fork(call_after_parent)
        login.unlock()
        forked.set()
        call.result()
    done.set()
    expect_exit(child)


def child_of_a_killed_worker_does_not_keep_its_name() -> None:
    def work() -> None:
        with consumer_name(state_root(), "worker"):
            if not os.fork():
                started.set()
                done.wait(20)
            os._exit(0)

    started, done = FORK.Event(), FORK.Event()
    fork(work).join()
    started.wait()
    with consumer_name(state_root(), "worker"):
        done.set()


def count_pages(reader: Reader) -> int:
    with closing(reader):
        return len(list(reader.pages(follow=False)))


def call_and_close(client: Client, function: Callable[..., Any], *arguments: object) -> Any:
    with client:
        return function(*arguments)


def clients_results_and_errors_cross_a_spawned_pool() -> None:
    spawn = multiprocessing.get_context("spawn")
    with connect_and_publish() as client, ProcessPoolExecutor(1, spawn) as pool:
        submit = partial(pool.submit, call_and_close, client)
        assert submit(count_pages, Reader(client)).result() == 1
        assert submit(client.claim).result().events[0].type == "note"
        error = submit(client.events.get, f"evt_{'0' * 32}").exception()
    assert isinstance(error, NotFound)
    assert error.status == 404


def async_client_serves_several_event_loops() -> None:
    async def call() -> None:
        client.forget_tokens()
        await asyncio.gather(client.inbox.stats(), client.inbox.stats())

    client = AsyncClient()
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(asyncio.run, [call() for _ in range(6)]))


def login_is_refreshed_at_exit() -> None:
    client = Client(_wall=lambda: time.time() + 3600)  # The saved token looks expired.
    atexit.register(client.close)
    atexit.register(client.inbox.stats)


def children_of_a_handler_end_normally() -> None:
    def wait_forever() -> None:
        started.set()
        Event().wait()

    def handle(_: Delivery) -> None:
        child = fork(wait_forever)
        started.wait()
        child.terminate()
        expect_exit(child, -signal.SIGTERM)
        expect_exit(fork(partial(agent.run, until_empty=True)))
        if not (pid := os.fork()):
            sys.exit(7)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 7

    started = FORK.Event()
    with connect_and_publish() as client:
        agent = Agent(client, handle)
        assert agent.run(until_empty=True).acked == 1


def agent_shares_signals_with_its_host() -> None:
    seen: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: seen.append(number))
    with connect_and_publish() as client:
        assert Agent(client, lambda _: os.kill(os.getpid(), signal.SIGTERM)).run().acked == 1
    signal.raise_signal(signal.SIGTERM)
    assert len(seen) == 2


def async_agents_share_signals_with_their_host() -> None:
    async def handle(_: Delivery) -> None:
        signal.raise_signal(signal.SIGTERM)

    async def serve() -> None:
        seen = asyncio.Semaphore(0)
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, seen.release)
        async with asyncio.timeout(20):
            await asyncio.gather(
                *(AsyncAgent(client, handle).run(handle_signals=True) for _ in range(2))
            )
            signal.raise_signal(signal.SIGTERM)
            await asyncio.gather(seen.acquire(), seen.acquire())

    connect_and_publish().close()
    client = AsyncClient()
    asyncio.run(serve())


def async_agent_is_stopped_from_another_thread() -> None:
    async def handle(_: Delivery) -> None:
        handled.set()

    connect_and_publish().close()
    agent, handled = AsyncAgent(AsyncClient(), handle), Event()
    with ThreadPoolExecutor() as pool:
        run = pool.submit(asyncio.run, agent.run(handle_signals=True))
        handled.wait(20)
        agent.stop()
        assert run.result().acked == 1


def count_resources() -> int:
    return psutil.Process().num_fds() + active_count()


def unclosed_clients_leave_nothing_behind() -> None:
    gc.disable()  # A large application can go for a long time without a full collection.
    UNCLOSED.append(connect_and_publish())
    before = count_resources()
    for _ in range(1000):
        Client().inbox.stats()
    assert count_resources() <= before
    gc.collect()


def unclosed_async_clients_leave_nothing_behind() -> None:
    async def call(times: int) -> int:
        for _ in range(times):
            await AsyncClient().inbox.stats()
        return count_resources()

    gc.disable()
    counts = [asyncio.run(call(times)) for times in [1, 1000] + [1] * 20]
    assert max(counts) <= counts[0] + 2, counts  # A loop's helper threads take a moment to end.
    gc.collect()


def worker_in_a_pool_stops_with_the_main_thread() -> None:
    logging.disable()
    handled = Event()
    ThreadPoolExecutor().submit(Agent(connect_and_publish(), lambda _: handled.set()).run)
    assert handled.wait(20)


def finite_run_outlives_the_main_thread() -> None:
    def run() -> None:
        main_thread().join()
        assert agent.run(until_empty=True).acked == 1

    agent = Agent(connect_and_publish(), lambda _: None)
    Thread(target=run).start()


PROGRAMS = [
    unclosed_clients_leave_nothing_behind,
    unclosed_async_clients_leave_nothing_behind,
    worker_in_a_pool_stops_with_the_main_thread,
    finite_run_outlives_the_main_thread,
    forked_children_get_their_own_responses,
    fork_during_a_token_refresh_blocks_nobody,
    child_of_a_killed_worker_does_not_keep_its_name,
    clients_results_and_errors_cross_a_spawned_pool,
    async_client_serves_several_event_loops,
    login_is_refreshed_at_exit,
    children_of_a_handler_end_normally,
    agent_shares_signals_with_its_host,
    async_agents_share_signals_with_their_host,
    async_agent_is_stopped_from_another_thread,
]

if __name__ == "__main__":
    globals()[sys.argv[1]]()
