"""Request signatures: test vectors, retries, clock skew and key rotation."""

from __future__ import annotations

import base64
import hmac
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import anyio
import httpx2
import pytest

from restante.auth.signatures.base import read_signature
from restante_agent import AsyncClient, Client
from restante_agent._internal.http import Signer, SigningKey
from restante_agent.auth.signing import signature_headers
from restante_agent.errors import Unauthenticated
from tests.sdk.python.auth.fake_signing_server import AGENT, DAY, ORIGIN, FakeSigningServer
from tests.support.clock import FakeClock
from tests.support.vectors import rfc9421 as vectors

pytestmark = pytest.mark.quick

COMPONENT_ORDERS = ('("@method" "@path" "@authority"', '("@method" "@path" "@query" "@authority"')


def is_reproducible(vector: dict[str, Any]) -> bool:
    """Return whether a valid vector uses the components and the digest that the SDK uses."""
    fields = {name: value.strip() for name, value in vector["message"]["headers"]}
    listed = fields.get("Signature-Input", "").removeprefix("sig1=")
    names = listed.partition(")")[0]
    return (
        vector["expected"] == "valid"
        and names.removesuffix(' "content-digest"') in COMPONENT_ORDERS
        and fields["Content-Digest"].startswith("sha-256=")
        and "," not in fields["Content-Digest"]
    )


VALID = [vector for vector in vectors.PROFILE.values() if is_reproducible(vector)]


def test_enough_vectors_are_reproducible() -> None:
    assert len(VALID) >= 16


def parse_vector(vector: dict[str, Any]) -> Any:
    message = vectors.message_of(vector["message"], origin=vectors.origin_of(vector["id"]))
    return read_signature(message.headers)


@pytest.mark.parametrize("vector", VALID, ids=lambda v: v["id"])
def test_signature_matches_the_test_vector(vector: dict[str, Any]) -> None:
    offered, message = parse_vector(vector), vector["message"]
    fields = {name: value.strip() for name, value in message["headers"]}
    parameters = offered.parameters
    headers = signature_headers(
        Signer(SigningKey(parameters["keyid"], "secret"), parameters["created"]),
        message["method"],
        message["target"],
        authority=message["authority"].lower().removesuffix(":443"),
        content=vectors.content_of(message),
        nonce=parameters["nonce"],
        window_seconds=parameters["expires"] - parameters["created"],
    )
    assert headers["signature-input"] == fields["Signature-Input"]
    assert headers["content-digest"] == fields["Content-Digest"]
    expected = hmac.digest(b"secret", vector["signature_base"].encode(), "sha256")
    assert headers["signature"] == f"sig1=:{base64.b64encode(expected).decode()}:"


@pytest.fixture
def server() -> FakeSigningServer:
    return FakeSigningServer()


@pytest.fixture
def open_client(server: FakeSigningServer, tmp_path: Path) -> Callable[..., Client]:
    """Return a factory for clients that share a state directory and start at the server's time."""

    def make(url: str = ORIGIN, **options: Any) -> Client:
        arguments = {
            "state_dir": tmp_path,
            "_wall": FakeClock(server.now),
            "_sleep": lambda _: None,
            "http_client": httpx2.Client(transport=server.transport()),
            **options,
        }
        return Client(url, AGENT, "secret", _random=Random(1), **arguments)

    return make


def test_client_signs_from_its_first_write_and_saves_nothing(
    server: FakeSigningServer, open_client: Callable[..., Client], tmp_path: Path
) -> None:
    client = open_client()
    client.claim()
    client.inbox.stats()
    assert server.seen == {"token": 1, "accepted": 2}
    assert server.signers == ["key_1"]
    assert list(tmp_path.iterdir()) == []


def test_client_at_another_address_signs_only_if_it_must(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    client, server.requires_signatures = open_client("http://127.0.0.1:9000"), False
    client.claim()
    assert server.seen == {"token": 1, "accepted": 1}
    server.requires_signatures = True
    with pytest.raises(Unauthenticated) as raised:
        client.claim()
    assert raised.value.slug == "signature-invalid"  # Its text names the public URL.


def test_concurrent_async_requests_share_one_token(
    server: FakeSigningServer, tmp_path: Path
) -> None:
    async def calls() -> None:
        async with (
            AsyncClient(
                ORIGIN,
                AGENT,
                "secret",
                http_client=httpx2.AsyncClient(transport=server.transport()),
                state_dir=tmp_path,
                _wall=FakeClock(server.now),
            ) as client,
            anyio.create_task_group() as group,
        ):
            for _ in range(5):
                group.start_soon(client.claim)

    anyio.run(calls)
    assert (server.seen["token"], server.seen["accepted"]) == (1, 5)


def test_sign_false_never_signs(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    with pytest.raises(Unauthenticated) as raised:
        open_client(sign=False).claim()
    assert raised.value.slug == "signature-missing"


def test_retry_gets_a_new_signature(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    client = open_client(sign=True)
    server.overloads = 2
    assert client.claim().claim_id == "c"
    assert len(server.signers) == len(server.spent) == 3
    assert server.seen["signature-nonce-replayed"] == 0


def test_key_is_replaced_with_its_token(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    clock = FakeClock(server.now)
    client = open_client(_wall=clock, _monotonic=clock)
    for seconds in (0, 500, 50, DAY):
        clock.now = server.now = server.now + seconds
        client.claim()
    assert server.signers == ["key_1", "key_1", "key_2", "key_3"]
    assert server.seen == {"token": 3, "accepted": 4}


@pytest.mark.parametrize("skew", [-7200.0, 7200.0, DAY * 40.0])
def test_clock_skew_is_corrected_from_the_server_time(
    server: FakeSigningServer, open_client: Callable[..., Client], skew: float
) -> None:
    client = open_client(_wall=FakeClock(server.now + skew))
    client.claim()
    client.claim()
    assert (server.seen["accepted"], server.seen["token"]) == (2, 1)
    assert server.seen["signature-expired"] + server.seen["signature-not-yet-valid"] == 1


def test_call_survives_a_sleep_before_each_of_many_attempts(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    clock, sleeps = FakeClock(server.now), [1800] * 16

    def sleep_first(request: httpx2.Request) -> httpx2.Response:
        if sleeps and request.url.path.endswith("/claim"):
            clock.now = server.now = server.now + sleeps.pop()
        return server.answer(request)

    transport = httpx2.MockTransport(sleep_first)
    assert (
        open_client(
            sign=True, _wall=clock, _monotonic=clock, http_client=httpx2.Client(transport=transport)
        )
        .claim()
        .claim_id
        == "c"
    )
    assert not sleeps
    assert server.seen["signature-not-yet-valid"] == 0


def test_request_that_a_proxy_repeats_is_signed_again(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    def repeat_once(request: httpx2.Request) -> httpx2.Response:
        if "signature" in request.headers and not server.spent:
            server.answer(request)
        return server.answer(request)

    assert (
        open_client(http_client=httpx2.Client(transport=httpx2.MockTransport(repeat_once)))
        .claim()
        .claim_id
        == "c"
    )


def test_overlapping_requests_correct_the_clock_once(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    def overlap(request: httpx2.Request) -> httpx2.Response:
        response = server.answer(request)
        if server.seen["signature-expired"] == 1:
            client.claim()
        return response

    client = open_client(
        _wall=FakeClock(server.now - 7200),
        http_client=httpx2.Client(transport=httpx2.MockTransport(overlap)),
    )
    client.claim()
    assert server.seen["signature-not-yet-valid"] == 0
