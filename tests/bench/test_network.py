"""The proxy that adds a network's delay. Its delays are checked on a simulated clock."""

from __future__ import annotations

import asyncio
import os
import selectors
import socket
from pathlib import Path
from unittest.mock import Mock, patch

from bench.harness.network import proxy_connection, start_proxy
from tests.support.ports import free_port, is_listening


class SimulatedSelector(selectors.SelectSelector):
    """Advances `now` instead of waiting."""

    now = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        assert timeout is not None, "Every task waits forever."
        self.now += timeout
        return []


def test_connecting_takes_a_round_trip_and_each_chunk_half_of_one() -> None:
    clock, written_at_ms = SimulatedSelector(), {}
    loop, writer = asyncio.SelectorEventLoop(clock), Mock(asyncio.StreamWriter)
    writer.write = lambda chunk: written_at_ms.update({chunk: round(1000 * clock.now)})
    client, target = asyncio.StreamReader(loop=loop), asyncio.StreamReader(loop=loop)
    client.feed_data(b"hello")
    loop.call_at(0.100, client.feed_data, b"head")
    loop.call_at(0.101, client.feed_data, b"body")
    loop.call_at(0.200, target.feed_data, b"response")
    loop.call_at(0.300, client.feed_eof)
    loop.call_at(0.300, target.feed_eof)
    with (
        patch.object(loop, "time", lambda: clock.now),
        patch("asyncio.open_connection", return_value=(target, writer)),
        asyncio.Runner(loop_factory=lambda: loop) as runner,
    ):
        runner.run(proxy_connection(client, writer, 0))
    assert written_at_ms == {b"hello": 60, b"head": 120, b"body": 121, b"response": 220}


def test_proxy_forwards_data_and_its_end_in_both_directions(tmp_path: Path) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        start_proxy(listener.getsockname()[1], tmp_path) as port,
        socket.create_connection(("127.0.0.1", port), timeout=30) as client,
    ):
        listener.settimeout(30)
        with listener.accept()[0] as target:
            target.settimeout(30)
            for sender, receiver in ((client, target), (target, client)):
                sender.sendall(data := os.urandom(300_000))
                sender.shutdown(socket.SHUT_WR)
                with receiver.makefile("rb") as received:
                    assert received.read() == data


def test_proxy_closes_the_connection_if_the_target_is_down(tmp_path: Path) -> None:
    with (
        start_proxy(free_port(), tmp_path) as port,
        socket.create_connection(("127.0.0.1", port), timeout=30) as client,
    ):
        assert client.recv(1) == b""


def test_proxy_stops_after_its_block(tmp_path: Path) -> None:
    with start_proxy(free_port(), tmp_path, port=free_port()) as port:
        assert is_listening(port)
    assert not is_listening(port)
