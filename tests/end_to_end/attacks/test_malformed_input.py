"""Malformed requests to the OAuth endpoints never cause a server error."""

from __future__ import annotations

import random
from base64 import b64encode

import pytest

from restante.auth.oauth.assertions import ASSERTION_TYPE
from tests.end_to_end.attacks.http_client import FORM, new_address
from tests.end_to_end.attacks.target_server import Attacker
from tests.support.cookies import get_cookie_name

pytestmark = pytest.mark.usefixtures("backend")

NAMES = (
    *("grant_type", "client_id", "client_secret", "client_assertion", "client_assertion_type"),
    *("refresh_token", "device_code", "scope", "token", "token_type_hint", "host", "x", ""),
)
VALUES = (
    *(
        b"",
        b"%",
        b"%zz",
        b"%00",
        b"%ff%fe",
        b"%ed%a0%80",
        b"%f0%9f%92%a9",
        b"+",
        b"a" * 9000,
        b"=&;",
    ),
    *(b"client_credentials", b"refresh_token", b"restante-agent", b"agt_%00", b"agt_" + b"0" * 32),
    *(
        b"urn:ietf:params:oauth:grant-type:device_code",
        ASSERTION_TYPE.encode(),
        b"..",
        b"e30.e30.e30",
    ),
    *(b"eyJhbGciOiJFZERTQSJ9.eyJleHAiOk5hTn0.AAAA", b"[]", b"\x00\xff", "\u00e9".encode(), b"null"),
)
FIELDS = (
    {},
    {"Authorization": "Basic"},
    {"Authorization": "Basic " + b64encode(b"\xff:\xfe").decode()},
    {"Authorization": "Basic " + b64encode(b"%ff%:%00").decode()},
    {"Authorization": "Basic " + b64encode(b"agt_\x00:" + b"x" * 4000).decode()},
    {"Authorization": "Basic \xe9"},
    {"Authorization": "Negotiate x"},
    {"Authorization": ","},
    {"X-Request-Id": "\xe9" * 200, "User-Agent": "\xff" * 2000},
)
TYPES = (FORM, f"{FORM}; charset=utf-16", f"{FORM};boundary=x", "", "x", "multipart/form-data")
ANSWERS = {200, 400, 401, 413, 429}


@pytest.mark.parametrize("path", ["token", "device_authorization", "revoke", "introspect"])
def test_fuzzed_forms_never_cause_a_server_error(alice: Attacker, path: str) -> None:
    """Combine odd parameters, credentials and content types, with a fixed seed."""
    chance = random.Random(path)
    for number in range(120):
        if number % 10 == 0:
            alice.client.source_address = new_address()
        pairs = [
            chance.choice(NAMES).encode() + b"=" + chance.choice(VALUES)
            for _ in range(chance.randrange(6))
        ]
        fields = dict(chance.choice(FIELDS)) if chance.random() < 0.5 else dict(alice.basic)
        kind = FORM if chance.random() < 0.7 else chance.choice(TYPES)
        fields["Content-Type"] = kind
        response = alice.client.send("POST", f"/oauth/{path}", fields, b"&".join(pairs))
        assert response.status_code in ANSWERS, (pairs, response.data)
        if response.status_code != 200:
            assert response.json.keys() == {"error", "error_description"}
            assert response.headers["Cache-Control"] == "no-store"


@pytest.mark.parametrize("path", ["token", "device_authorization", "revoke", "introspect"])
@pytest.mark.usefixtures("real_server")
def test_floods_of_parameters_and_chunks_are_handled(alice: Attacker, path: str) -> None:
    target = f"/oauth/{path}"
    many = b"&".join(b"x%d=1" % number for number in range(3000))
    # Unknown parameters are ignored (RFC 6749, section 3.2).
    for content in (many, b"&" * 30_000, b"=" * 30_000, b"x" * 40_000, b"scope=" + b"a+" * 12_000):
        fields = {**alice.basic, "Content-Type": FORM}
        assert alice.client.send("POST", target, fields, content).status_code in (200, 400, 413)
    head = f"POST {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: {FORM}\r\n"
    for more in (
        b"Transfer-Encoding: chunked\r\n\r\n3\r\na=b\r\n0\r\n\r\n",
        b"Transfer-Encoding: chunked\r\n\r\nZZ\r\na=b\r\n0\r\n\r\n",
        b"Transfer-Encoding: chunked\r\nContent-Length: 3\r\n\r\n3\r\na=b\r\n0\r\n\r\n",
        b"Content-Length: -1\r\n\r\n",
        b"Content-Length: 99999999999\r\n\r\nx",
    ):
        status, _ = alice.client.raw(head.encode() + more)
        assert status in (0, 400, 401, 413)


@pytest.mark.parametrize(
    "target", ["/device/approve", "/sign-out", "/sign-in/x", "/api/v1/events", "/oauth/token"]
)
@pytest.mark.usefixtures("real_server")
def test_malformed_chunked_forms_are_rejected(alice: Attacker, target: str) -> None:
    host = alice.target_server.issuer.removeprefix("http://")
    names = (get_cookie_name(f"http://{host}", kind) for kind in ("session", "visitor"))
    cookies = "; ".join(f"{name}=x" for name in names)
    head = (
        f"POST {target} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Type: {FORM}\r\n"
        f"Origin: http://{host}\r\nAuthorization: Bearer {alice.token}\r\n"
        f"Cookie: {cookies}\r\nTransfer-Encoding: chunked\r\n\r\n"
    )
    for chunks in ("ZZ\r\na=b\r\n0\r\n\r\n", "3\r\na=bXX\r\n0\r\n\r\n"):
        status, got = alice.client.raw(head.encode() + chunks.encode())
        assert status in (0, 303, 400, 401, 403, 404), got


@pytest.mark.parametrize("target", ["/oauth/token", "/oauth/jwks.json", "/api/v1/events"])
@pytest.mark.usefixtures("real_server")
def test_missing_host_is_rejected_in_http_1_1(alice: Attacker, target: str) -> None:
    """See RFC 9112, section 3.2. HTTP/1.0 does not require Host."""
    status, _ = alice.client.raw(f"GET {target} HTTP/1.1\r\nConnection: close\r\n\r\n".encode())
    assert status == 400
    status, _ = alice.client.raw(f"GET {target} HTTP/1.0\r\n\r\n".encode())
    assert status in (200, 401, 405)


def test_form_in_another_encoding_is_rejected(alice: Attacker) -> None:
    fields = {**alice.basic, "Content-Type": FORM, "Content-Encoding": "gzip"}
    response = alice.client.send("POST", "/oauth/token", fields, b"grant_type=client_credentials")
    assert (response.status_code, response.json["error"]) == (400, "invalid_request")
