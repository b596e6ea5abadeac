"""Request signatures: test vectors, retries, clock skew and key rotation."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import anyio
import httpx2
import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

from restante.auth.signatures.base import read_signature, signature_base
from restante.auth.signatures.jwk import VerifyingKey
from restante.models.auth import Algorithm
from restante_agent import AsyncClient, Client
from restante_agent._internal.http import Signer
from restante_agent.auth.signing import signature_headers
from restante_agent.errors import Unauthenticated
from restante_agent.types import SigningKey
from tests.sdk.python.auth.fake_signing_server import AGENT, DAY, ORIGIN, FakeSigningServer
from tests.support.clock import FakeClock
from tests.support.vectors import rfc9421 as vectors

pytestmark = pytest.mark.quick

COMPONENT_ORDERS = ('("@method" "@path" "@authority"', '("@method" "@path" "@query" "@authority"')


def own_key(key_id: str) -> SigningKey:
    """Wrap a test vector's private key, as a user of the SDK would."""
    private = vectors.private_key(key_id)
    if isinstance(private, ed25519.Ed25519PrivateKey):
        return SigningKey(key_id, private.sign)
    if isinstance(private, ec.EllipticCurvePrivateKey):

        def ecdsa(base: bytes) -> bytes:
            r, s = decode_dss_signature(private.sign(base, ec.ECDSA(hashes.SHA256())))
            return r.to_bytes(32) + s.to_bytes(32)

        return SigningKey(key_id, ecdsa)
    pss = padding.PSS(padding.MGF1(hashes.SHA512()), 64)
    return SigningKey(key_id, lambda base: private.sign(base, pss, hashes.SHA512()))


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


def test_vectors_cover_three_key_types() -> None:
    assert len(VALID) >= 16
    keys = {parse_vector(vector).parameters["keyid"] for vector in VALID}
    assert len(keys) == 3


def parse_vector(vector: dict[str, Any]) -> Any:
    message = vectors.message_of(vector["message"], origin=vectors.origin_of(vector["id"]))
    return read_signature(message.headers)


@pytest.mark.parametrize("vector", VALID, ids=lambda v: v["id"])
def test_signature_matches_the_test_vector(vector: dict[str, Any]) -> None:
    offered, message = parse_vector(vector), vector["message"]
    fields = {name: value.strip() for name, value in message["headers"]}
    parameters = offered.parameters
    headers = signature_headers(
        Signer(own_key(parameters["keyid"]), parameters["created"]),
        message["method"],
        message["target"],
        authority=message["authority"].lower().removesuffix(":443"),
        content=vectors.content_of(message),
        nonce=parameters["nonce"],
        window_seconds=parameters["expires"] - parameters["created"],
    )
    assert headers["signature-input"] == fields["Signature-Input"]
    assert headers["content-digest"] == fields["Content-Digest"]
    key = vectors.profile_keys()[parameters["keyid"]]
    if key.algorithm is Algorithm.ED25519:
        assert headers["signature"] == fields["Signature"]
    read = read_signature(
        {"signature-input": [headers["signature-input"]], "signature": [headers["signature"]]}
    )
    base = signature_base(read, vectors.message_of(message, origin=vectors.origin_of(vector["id"])))
    assert key.verifies(read.signature, base)


@pytest.fixture
def server() -> FakeSigningServer:
    return FakeSigningServer()


@pytest.fixture
def open_client(server: FakeSigningServer, tmp_path: Path) -> Callable[..., Client]:
    """Return a factory for clients that share a state directory and start at the server's time."""

    def make(*, client_id: str = AGENT, **options: Any) -> Client:
        arguments = {
            "state_dir": tmp_path,
            "_wall": FakeClock(server.now),
            "_sleep": lambda _: None,
            "http_client": httpx2.Client(transport=server.transport()),
            **options,
        }
        return Client(ORIGIN, client_id, "secret", _random=Random(1), **arguments)

    return make


def test_signing_starts_when_the_server_requires_it(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    client = open_client()
    for _ in range(3):
        assert client.inbox.stats().head == 7
    assert server.seen == {"token": 2, "signature-missing": 1, "mint": 1, "accepted": 3}
    # The signature covers the URL and body as httpx2 encodes them.
    client.receipts.list(correlation_id="a/b c+d%'é", limit=5)
    client.claim(limit=1)
    assert server.seen["accepted"] == 5


def test_concurrent_async_requests_create_one_key(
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
                group.start_soon(client.inbox.stats)

    anyio.run(calls)
    assert (server.seen["mint"], server.seen["accepted"]) == (1, 5)


def test_sign_true_signs_the_first_request(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    open_client(sign=True).inbox.stats()
    assert server.seen["signature-missing"] == 0


def test_sign_false_never_signs(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    with pytest.raises(Unauthenticated) as raised:
        open_client(sign=False).inbox.stats()
    assert raised.value.slug == "signature-missing"
    assert server.seen["mint"] == 0


def test_service_never_requests_a_key(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    with pytest.raises(Unauthenticated):
        open_client(client_id="svc_" + "2" * 32, sign=True).receipts.list(correlation_id="x")
    assert server.seen["mint"] == 0


def test_retry_gets_a_new_signature(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    client = open_client(sign=True)
    server.overloads = 2
    assert client.inbox.stats().head == 7
    assert len(server.signers) == len(server.spent) == 3
    assert server.seen["signature-nonce-replayed"] == 0


def test_key_is_rotated_before_it_expires(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    wall = FakeClock(server.now)
    client = open_client(sign=True, _wall=wall)
    client.inbox.stats()
    for seconds in (DAY * 0.7, DAY * 0.1):
        server.now += seconds
        wall.now += seconds
        client.forget_tokens()
        client.inbox.stats()
    assert server.signers == ["key_1", "key_1", "key_2"]


def test_revoked_key_is_replaced(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    client = open_client(sign=True)
    client.inbox.stats()
    server.keys.clear()
    assert client.inbox.stats().head == 7
    assert server.signers == ["key_1", "key_2"]


@pytest.mark.parametrize("skew", [-7200.0, 7200.0, DAY * 40.0])
def test_clock_skew_is_corrected_from_the_date_header(
    server: FakeSigningServer, open_client: Callable[..., Client], skew: float
) -> None:
    client = open_client(_wall=FakeClock(server.now + skew))
    client.inbox.stats()
    client.inbox.stats()
    assert (server.seen["accepted"], server.seen["mint"]) == (2, 1)
    assert server.seen["signature-expired"] + server.seen["signature-not-yet-valid"] == 1


def test_processes_share_a_key_through_a_private_file(
    server: FakeSigningServer, open_client: Callable[..., Client], tmp_path: Path
) -> None:
    for _ in range(6):
        open_client().inbox.stats()
    assert (server.seen["mint"], server.seen["signature-missing"]) == (1, 1)
    (file,) = tmp_path.rglob("signing-key.json")
    assert file.stat().st_mode & 0o777 == 0o600
    # A file that others can read, or a corrupt one, is ignored.
    file.chmod(0o644)
    open_client().inbox.stats()
    file.write_text("nonsense")
    open_client().inbox.stats()
    assert server.seen["mint"] == 3
    assert json.loads(file.read_text())["key_id"] == "key_3"


def test_refused_key_is_an_access_error(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    client, server.refuses_keys = open_client(), True
    with pytest.raises(Unauthenticated):
        client.inbox.stats()
    server.refuses_keys = False
    assert client.inbox.stats().head == 7


@pytest.mark.parametrize("path", ["/signing-keys", "/stats"])
def test_call_survives_a_sleep_before_each_of_many_attempts(
    server: FakeSigningServer, open_client: Callable[..., Client], path: str
) -> None:
    clock, sleeps = FakeClock(server.now), [1800] * 16

    def sleep_first(request: httpx2.Request) -> httpx2.Response:
        if sleeps and request.url.path.endswith(path):
            clock.now = server.now = server.now + sleeps.pop()
        return server.answer(request)

    transport = httpx2.MockTransport(sleep_first)
    assert (
        open_client(
            sign=True, _wall=clock, _monotonic=clock, http_client=httpx2.Client(transport=transport)
        )
        .inbox.stats()
        .head
        == 7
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
        .inbox.stats()
        .head
        == 7
    )


def test_overlapping_requests_correct_the_clock_once(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    def overlap(request: httpx2.Request) -> httpx2.Response:
        response = server.answer(request)
        if server.seen["signature-expired"] == 1:
            client.inbox.stats()
        return response

    client = open_client(
        _wall=FakeClock(server.now - 7200),
        http_client=httpx2.Client(transport=httpx2.MockTransport(overlap)),
    )
    client.inbox.stats()
    assert server.seen["signature-not-yet-valid"] == 0


def test_own_key_is_used_and_never_replaced(
    server: FakeSigningServer, open_client: Callable[..., Client]
) -> None:
    private = ed25519.Ed25519PrivateKey.generate()
    server.keys["mine"] = VerifyingKey.from_material(
        "mine", Algorithm.ED25519, private.public_key()
    )
    client = open_client(sign=SigningKey("mine", private.sign))
    assert client.inbox.stats().head == 7
    assert (server.signers, server.seen["mint"]) == (["mine"], 0)
    server.keys.clear()
    with pytest.raises(Unauthenticated) as raised:
        client.inbox.stats()
    assert raised.value.slug == "signature-unknown-key"
