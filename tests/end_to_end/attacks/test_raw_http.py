"""Malformed HTTP causes no server error, request smuggling or denial of service."""

from __future__ import annotations

import random
from contextlib import ExitStack

import pytest

from tests.end_to_end.attacks.http_client import JSON
from tests.end_to_end.attacks.target_server import Attacker
from tests.simulations.fuzz import raw_http
from tests.simulations.fuzz.raw_http import MIB, REJECTED, RawClient
from tests.support.serving import LiveServer

SLOW = 60
EVENTS = "/api/v1/events"


@pytest.fixture
def publisher(alice: Attacker) -> Attacker:
    """A service that may publish."""
    return alice.tenant.service("tenant:events:publish").signed_in()


@pytest.fixture
def raw_client(publisher: Attacker, real_server: LiveServer) -> RawClient:
    return RawClient("127.0.0.1", real_server.port, publisher.token)


@pytest.mark.parametrize("target", [EVENTS, "/oauth/token", "/device"])
def test_malformed_chunks_are_rejected(raw_client: RawClient, target: str) -> None:
    for sent in raw_http.bad_chunked_requests(raw_client, target):
        got = raw_client.send(sent)
        assert set(raw_http.parse_statuses(got) or [0]) <= REJECTED, (sent[-300:], got[:300])


def test_header_floods_and_malformed_lines_are_handled(raw_client: RawClient) -> None:
    for sent in raw_http.bad_request_heads(raw_client, "/health/live"):
        got = raw_client.send(sent)
        assert set(raw_http.parse_statuses(got) or [0]) <= REJECTED | {200}, (sent[:300], got[:300])
        assert len(raw_http.parse_statuses(got)) <= 1, (sent[:300], got[:300])


@pytest.mark.parametrize("target", [EVENTS, "/oauth/token"])
def test_requests_cannot_be_smuggled(raw_client: RawClient, target: str) -> None:
    for sent in raw_http.smuggling_requests(raw_client, target):
        got = raw_client.send(sent)
        assert raw_http.SMUGGLED.encode() not in got, (sent[:600], got)


def test_pipelined_requests_are_answered_in_order(raw_client: RawClient) -> None:
    draw = random.Random(7)
    for many in (2, 40):
        sent, ids = raw_http.pipelined_requests(raw_client, draw, many)
        got = raw_client.send(sent)
        echoed = [
            part for part in ids if f"X-Request-Id: {part}\r\n".lower().encode() in got.lower()
        ]
        assert echoed == ids
        assert [got.index(part.encode()) for part in ids] == sorted(
            got.index(p.encode()) for p in ids
        )
        assert len(raw_http.parse_statuses(got)) == many


def test_slow_bodies_do_not_block_other_requests(
    raw_client: RawClient, publisher: Attacker, alice: Attacker
) -> None:
    """Slow requests must not hold database connections either."""
    with ExitStack() as stack:
        connections = raw_http.open_slow_bodies(raw_client, EVENTS, SLOW, stack)
        for _ in range(3):
            assert publisher.try_publish(alice).status_code == 201
            assert alice.stats().status_code == 200
        # a body that comes in the end is read
        connections[0].sendall(b" " * (MIB - 2) + b"}")
        assert connections[0].recv(4096).startswith(b"HTTP/1.1 422 ")


def test_bodies_at_and_over_the_size_limit_are_handled(
    raw_client: RawClient, publisher: Attacker
) -> None:
    """An oversized body is rejected before it is read."""
    limit = 8 * MIB
    for body in raw_http.large_bodies(limit):
        assert limit - 64 < len(body) <= limit, body[:40]
        response = publisher.post(EVENTS, data=body, headers=JSON)
        assert response.status_code in (400, 413, 422), (body[:40], response.data[:300])
        assert len(response.data) < 64 * 1024
    assert raw_http.parse_statuses(
        raw_client.send(raw_client.head(EVENTS, f"Content-Length: {limit + 1}"))
    ) == [413]
