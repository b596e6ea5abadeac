"""Attacks on signed requests. The test vectors cover more cases."""

from __future__ import annotations

import json
import math
import secrets
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.end_to_end.attacks.target_server import SCOPES, Attacker, TargetServer, TargetTenant
from tests.support.http_client import bearer
from tests.support.serving import LiveServer
from tests.support.signer import COMPONENTS
from tests.support.signing_caller import SigningCaller, sign_as
from tests.support.waiting import wait_until
from tests.support.world import unknown_id

pytestmark = pytest.mark.usefixtures("backend")

COPIES = 12
CLAIM = b'{"limit": 1}'
STATS = "A/inbox/stats"


@pytest.fixture
def strict(target_server: TargetServer) -> TargetTenant:
    return target_server.tenant(require_signatures=True)


@pytest.fixture
def dora(strict: TargetTenant) -> SigningCaller:
    """Return an agent that must sign requests, with a shared secret and one pending event."""
    who = strict.agent(*SCOPES)
    one = sign_as(who.signed_in(" ".join(SCOPES)))
    body = json.dumps({"project": "a", "type": "t", "payload": {}}).encode()
    response = one.call("POST", "A/events", body)
    assert response.status_code == 201, response.data
    return one


def claimed(dora: SigningCaller) -> str:
    (event,) = dora.call("POST", "A/inbox/claim", CLAIM).json["events"]
    return str(event["event_id"])


def status_of(dora: SigningCaller) -> str:
    return str(dora.call("GET", "A/inbox").json["events"][0]["status"])


def test_signature_for_another_url_is_rejected(dora: SigningCaller) -> None:
    event, body = claimed(dora), b'{"claim_generation": 1}'
    release, ack = (f"A/inbox/{event}/{verb}" for verb in ("release", "ack"))
    fields = dora.fields("POST", release, body)
    for path in (
        ack,
        release.replace("release", "%72elease"),
        f"A/inbox/{unknown_id('evt')}/release",
    ):
        assert dora.send("POST", path, body, fields).problem == "401 signature-invalid"
    assert (
        dora.send("POST", f"{release}?x", body, fields).problem == "401 signature-component-missing"
    )
    assert status_of(dora) == "claimed"
    assert dora.send("POST", release, body, fields).json["status"] == "pending"


def test_tampered_body_is_rejected(dora: SigningCaller) -> None:
    for body in (b'{"limit": 2}', b"{}", b"", CLAIM + b" "):
        response = dora.send(
            "POST", "A/inbox/claim", body, dora.fields("POST", "A/inbox/claim", CLAIM)
        )
        assert response.problem == "400 digest-mismatch"
        assert b"sha-256=:" not in response.data
        assert "Content-Digest" not in response.headers
    # the digest is computed before any parser sees the bytes
    broken = dora.fields("POST", "A/inbox/claim", CLAIM)
    assert dora.send("POST", "A/inbox/claim", b"{", broken).problem == "400 digest-mismatch"
    assert status_of(dora) == "pending"


@pytest.mark.usefixtures("real_server")
def test_duplicate_signature_headers_are_rejected(dora: SigningCaller) -> None:
    signed_headers = dora.fields("POST", "A/inbox/claim", CLAIM)
    for name, value in (
        ("Content-Digest", signed_headers["Content-Digest"]),
        ("Content-Digest", "sha-256=:AAAA:"),
        ("Signature-Input", signed_headers["Signature-Input"]),
        ("Signature-Input", signed_headers["Signature-Input"].replace("sig1", "sig2")),
        ("Signature", signed_headers["Signature"]),
        ("Signature", "sig1=:AAAA:"),
        ("Authorization", signed_headers["Authorization"]),
    ):
        for fields in (
            [*signed_headers.items(), (name, value)],
            [(name, value), *signed_headers.items()],
        ):
            response = dora.send("POST", "A/inbox/claim", CLAIM, fields)
            assert response.status_code in (400, 401), (name, response.data)
    head = "".join(f"{name}: {value}\r\n" for name, value in signed_headers.items())
    path, host = dora.caller.address("A/inbox/claim"), dora.signer.authority
    for hosts in ((host, "evil.example"), ("evil.example", host), (host, host)):
        lines = "".join(f"Host: {one}\r\n" for one in hosts)
        more = f"{head}Connection: close\r\nContent-Length: {len(CLAIM)}\r\n\r\n"
        text = f"POST {path} HTTP/1.1\r\n{lines}{more}"
        status, _ = dora.caller.client.raw(text.encode() + CLAIM)
        assert status == 400
    assert status_of(dora) == "pending"


def test_replayed_nonce_is_rejected(dora: SigningCaller, real_server: LiveServer) -> None:
    """Only one of many concurrent copies takes effect, and nonces survive a restart."""
    fields = dora.fields("POST", "A/inbox/claim", CLAIM)
    with ThreadPoolExecutor(COPIES) as pool:
        calls = [
            pool.submit(dora.send, "POST", "A/inbox/claim", CLAIM, fields) for _ in range(COPIES)
        ]
        responses = [one.result() for one in calls]
    assert Counter(response.status_code for response in responses) == {200: 1, 401: COPIES - 1}
    assert sum(len(a.json["events"]) for a in responses if a.status_code == 200) == 1
    replayed = "401 signature-nonce-replayed"
    assert {a.problem for a in responses if a.status_code == 401} == {replayed}
    nonce = secrets.token_urlsafe(16)
    assert dora.call("GET", STATS, nonce=nonce).status_code == 200
    assert dora.call("POST", "A/inbox/claim", CLAIM, nonce=nonce).problem == replayed
    before = set(real_server.worker_pids())
    for worker in before:
        real_server.kill_worker(worker)
    wait_until(
        lambda: (
            not before & {*real_server.worker_pids()}
            and len(real_server.worker_pids()) == len(before)
        ),
        "other workers in their place",
    )
    real_server.wait_until_ready()
    for _ in range(6):
        assert dora.send("POST", "A/inbox/claim", CLAIM, fields).problem == replayed


def test_expired_signature_is_rejected(dora: SigningCaller) -> None:
    now = int(time.time())
    for created, length in ((now - 61, 60), (now - 400, 300), (now - 301, 300), (now - 10_000, 60)):
        response = dora.call("GET", STATS, created=created, length=length)
        assert response.problem == "401 signature-expired"
    assert dora.call("GET", STATS, length=300).status_code == 200


def test_long_validity_window_is_rejected(dora: SigningCaller) -> None:
    for length in (301, 3600, 10**9):
        response = dora.call("GET", STATS, length=length)
        assert response.problem == "401 signature-window-too-long"
    for length in (0, -5):
        assert dora.call("GET", STATS, length=length).problem == "401 signature-window-invalid"
    assert dora.call("GET", STATS, length=300).status_code == 200


def test_missing_component_is_rejected(dora: SigningCaller) -> None:
    for missing in (*COMPONENTS, None):
        components = tuple(c for c in COMPONENTS if c != missing) if missing else ()
        for method, path, body in (("POST", "A/inbox/claim", CLAIM), ("GET", STATS, b"")):
            response = dora.call(method, path, body, components=components)
            assert response.problem == "401 signature-component-missing", missing
    for params in ("created", "expires", "keyid", "nonce"):
        fields = dora.fields("GET", STATS)
        name = f";{params}="
        head, _, rest = fields["Signature-Input"].partition(name)
        cut = rest.partition(";")[2]
        fields["Signature-Input"] = f"{head};{cut}" if cut else head
        response = dora.send("GET", STATS, b"", fields)
        assert response.problem == "401 signature-param-missing", params
    assert status_of(dora) == "pending"


def test_unsigned_query_is_rejected(dora: SigningCaller) -> None:
    for path in ("A/inbox/claim?force=true", "A/inbox/claim?"):
        response = dora.call("POST", path, CLAIM, components=COMPONENTS)
        assert response.problem == "401 signature-component-missing"
    signed = dora.fields("GET", "A/inbox?limit=1")
    assert dora.send("GET", "A/inbox?limit=2", b"", signed).problem == "401 signature-invalid"
    assert dora.send("GET", "A/inbox?limit=1", b"", signed).status_code == 200


def test_key_of_another_client_is_rejected(
    dora: SigningCaller, target_server: TargetServer, strict: TargetTenant
) -> None:
    """Foreign and unknown keys get the same response."""
    foreign = sign_as(target_server.tenant().agent(*SCOPES).signed_in())
    beside = sign_as(strict.agent(*SCOPES).signed_in())
    responses = [
        SigningCaller(dora.caller, key_id, dora.signer.key).call("GET", STATS)
        for key_id in (foreign.signer.key_id, beside.signer.key_id, unknown_id("key"), "nonsense")
    ]
    responses += [
        SigningCaller(dora.caller, one.signer.key_id, one.signer.key).call("GET", STATS)
        for one in (foreign, beside)
    ]
    assert {response.problem for response in responses} == {"401 signature-unknown-key"}
    assert len({response.without() for response in responses}) == 1
    path = dora.caller.address("A/inbox/stats")
    absent = f"/api/v1/agents/{unknown_id('agt')}/inbox/stats"
    there, nowhere = (foreign.call("GET", one) for one in (path, absent))
    assert there.problem == nowhere.problem == "404 not-found"


def test_mismatched_algorithm_is_rejected(dora: SigningCaller) -> None:
    for alg in ("ed25519", "none", "rsa-v1_5-sha256", "hmac-sha512", ""):
        response = dora.call("GET", STATS, more=f';alg="{alg}"')
        assert response.problem == "401 signature-alg-mismatch"
    assert dora.call("GET", STATS, more=';alg="hmac-sha256"').status_code == 200


def test_clock_skew_is_limited_to_30_seconds(dora: SigningCaller) -> None:
    """Timestamps are whole seconds, so the test leaves a margin around the limit."""
    assert dora.call("GET", STATS, created=int(time.time()) + 29).status_code == 200
    response = dora.call("GET", STATS, created=math.ceil(time.time()) + 36)
    assert response.problem == "401 signature-not-yet-valid"
    # The nonce of a future-dated signature is stored too.
    ahead = dora.fields("GET", STATS, created=int(time.time()) + 25, length=5)
    assert dora.send("GET", STATS, b"", ahead).status_code == 200
    assert dora.send("GET", STATS, b"", ahead).problem == "401 signature-nonce-replayed"


def test_token_and_key_must_belong_to_the_same_client(alice: Attacker) -> None:
    tenant = alice.target_server.tenant()
    one, other = (sign_as(tenant.agent(*SCOPES).signed_in()) for _ in range(2))
    mixed = SigningCaller(one.caller, other.signer.key_id, other.signer.key)
    for method, path, body in (("GET", "A/inbox/stats", b""), ("POST", "A/inbox/claim", b"{}")):
        assert mixed.call(method, path, body).problem == "401 signature-unknown-key"
    fields = other.fields("GET", one.caller.address("A/inbox/stats"))
    swapped = {**fields, **bearer(one.caller.token)}
    assert one.send("GET", "A/inbox/stats", b"", swapped).problem == "401 signature-unknown-key"
    assert one.call("GET", "A/inbox/stats").status_code == 200


def test_missing_required_signature_is_rejected(alice: Attacker) -> None:
    who = (
        alice.target_server.tenant(require_signatures=True)
        .agent(*SCOPES)
        .signed_in(" ".join(SCOPES))
    )
    sent: list[tuple[str, str, Any]] = [
        ("POST", "A/inbox/claim", {}),
        ("POST", "A/inbox/commit", {"through_cursor": 0}),
        ("POST", "A/events", {"project": "a", "type": "t", "payload": {}}),
        ("POST", "/api/v1/events", {"recipients": [], "project": "a", "payload": {}}),
        ("DELETE", "A/memory/a/key", None),
    ]
    for method, path, body in sent:
        response = who.call(method, path, json=body)
        assert response.problem == "401 signature-missing", path
        wanted = response.headers["Accept-Signature"]
        for name in ("@method", "@authority", "@path", "content-digest"):
            assert f'"{name}"' in wanted
        assert response.headers["WWW-Authenticate"].startswith("Bearer ")
    assert who.call("GET", "A/inbox").status_code == 200
