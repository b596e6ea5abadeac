"""Test kept connections against real TLS servers."""

from __future__ import annotations

import select
import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from threading import Event

import pytest
import trustme

from restante.egress.client import Egress
from restante.egress.connection import _TlsConnection
from restante.egress.errors import CallFailed, EgressRefused
from restante.egress.policy import Policy
from restante.egress.pool import MAX_AGE_SECONDS
from tests.restante.egress.canned import OK, FakeResolver
from tests.restante.egress.servers import Answering, TlsServer, egress_to, read_request, serving
from tests.support.clock import FakeClock


@dataclass
class Peer:
    server: TlsServer
    egress: Egress
    clock: FakeClock

    def post(self, owner: bytes | None = b"a", query: str = "") -> int:
        url = self.server.url + query
        return self.egress.send("POST", url, headers={}, body=b"{}", keep_for=owner).status

    def close(self) -> None:
        self.clock.now += 1
        self.egress.pool.close_expired()


Start = Callable[[Answering], Peer]


@pytest.fixture
def start(authority: trustme.CA, ca_file: Path, clock: FakeClock) -> Iterator[Start]:
    def start(answering: Answering) -> Peer:
        server = stack.enter_context(serving(authority, answering))
        peer = Peer(server, replace(egress_to(server, ca_file=ca_file), clock=clock), clock)
        stack.callback(peer.close)
        return peer

    with ExitStack() as stack:
        yield start


def keep_answering(line: ssl.SSLSocket, response: bytes = OK) -> None:
    while True:
        line.sendall(response)
        read_request(line)


def test_connection_is_kept_for_five_minutes_and_the_address_then_checked_again(
    start: Start,
) -> None:
    peer = start(keep_answering)
    peer.egress.resolver = FakeResolver([["127.0.0.1"], ["169.254.169.254"]])
    for _ in range(int(2 * MAX_AGE_SECONDS)):
        assert peer.post() == 200
        peer.clock.now += 0.5
    with pytest.raises(EgressRefused):
        peer.post()
    assert len(peer.server.names) == 1


@pytest.mark.parametrize(("owner", "query"), [(b"b", ""), (None, ""), (b"a", "?other")])
def test_connection_serves_only_its_owner_and_url(
    start: Start, owner: bytes | None, query: str
) -> None:
    peer = start(keep_answering)
    peer.egress.resolver = FakeResolver([["127.0.0.1"], ["169.254.169.254"]])
    peer.post()
    with pytest.raises(EgressRefused):
        peer.post(owner, query)


def test_url_is_checked_before_a_kept_connection_is_used(start: Start) -> None:
    peer = start(keep_answering)
    peer.post()
    peer.egress.policy = Policy()
    with pytest.raises(EgressRefused):
        peer.post()


def test_connection_is_not_used_after_a_second_of_silence(start: Start) -> None:
    peer = start(keep_answering)
    peer.post()
    peer.clock.now += 1
    assert (peer.post(), len(peer.server.names)) == (200, 2)


@pytest.mark.parametrize(
    "response",
    [
        OK + OK.replace(b"200", b"410"),
        OK.replace(b"OK\r\n", b"OK\r\nConnection: close\r\n"),
        b"HTTP/1.1 200 OK\r\nContent-Length: 99999\r\n\r\n" + b"x" * 9999,
    ],
    ids=["second response", "close", "unread body"],
)
def test_connection_is_not_kept_unless_the_response_ends_cleanly(
    start: Start, response: bytes
) -> None:
    peer = start(lambda line: keep_answering(line, response))
    assert (peer.post(), peer.post(), len(peer.server.names)) == (200, 200, 2)


@pytest.mark.parametrize("is_noticed", [True, False])
def test_request_succeeds_after_the_server_has_closed_an_idle_connection(
    start: Start, monkeypatch: pytest.MonkeyPatch, *, is_noticed: bool
) -> None:
    def answer_and_close(line: ssl.SSLSocket) -> None:
        line.sendall(OK)
        line.close()
        closed.set()

    closed, peer = Event(), start(answer_and_close)
    if not is_noticed:  # The close is still on its way.
        monkeypatch.setattr(_TlsConnection, "is_idle", lambda _: True)
    peer.post()
    assert closed.wait(60)
    assert (peer.post(), len(peer.server.requests)) == (200, 2)


def test_request_is_sent_again_if_the_server_closes_without_reading_it(start: Start) -> None:
    def close_at_next_request(line: ssl.SSLSocket) -> None:
        line.sendall(OK)
        select.select([line], [], [], 60)

    peer = start(close_at_next_request)
    assert (peer.post(), peer.post(), len(peer.server.names)) == (200, 200, 2)


def test_request_is_not_sent_again_if_the_server_dies_after_reading_it(start: Start) -> None:
    def die_in_next_request(line: ssl.SSLSocket) -> None:
        line.sendall(OK)
        read_request(line)

    peer = start(die_in_next_request)
    peer.post()
    with pytest.raises(CallFailed) as failed:
        peer.post()
    assert (failed.value.was_sent, len(peer.server.names)) == (True, 1)
