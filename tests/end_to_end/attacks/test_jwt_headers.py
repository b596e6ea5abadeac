"""Access tokens with a forged header or signature."""

from __future__ import annotations

import hmac
import json
import socket
import zlib
from hashlib import sha256

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from joserfc.jwk import OKPKey

from restante.auth import access_tokens
from restante.auth.authenticator import KEY_RELOAD_SECONDS
from tests.blueprints.oauth.forged_tokens import decode, encode, header_of, payload_of
from tests.end_to_end.attacks.target_server import Attacker, assert_rejected

ALGORITHMS = ("none", "nOnE", "None", "NONE", "")


def unsigned(alice: Attacker, **header: object) -> str:
    """Header and payload, without a signature and its dot."""
    head = encode(json.dumps({**header_of(alice.token), **header}).encode())
    return f"{head}.{alice.token.split('.')[1]}"


def sign_with_hmac(alice: Attacker, secret: bytes, **header: object) -> str:
    """Return a token signed with an HMAC."""
    message = unsigned(alice, alg="HS256", **header)
    return f"{message}.{encode(hmac.digest(secret, message.encode(), sha256))}"


def test_alg_none_is_rejected(alice: Attacker) -> None:
    assert alice.stats().status_code == 200
    assert_rejected(alice, unsigned(alice, alg="none") + ".")


@pytest.mark.parametrize("alg", ALGORITHMS)
def test_alg_none_variants_are_rejected(alice: Attacker, alg: str) -> None:
    assert_rejected(alice, unsigned(alice, alg=alg) + ".", unsigned(alice, alg=alg))


def test_hmac_with_the_public_key_is_rejected(alice: Attacker) -> None:
    """Every encoding of the public key is tried as the secret."""
    response = alice.client.get("/oauth/jwks.json")
    (published,) = (
        key for key in response.json["keys"] if key["kid"] == header_of(alice.token)["kid"]
    )
    public = OKPKey.import_key(published).public_key
    pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    der = public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    raw = public.public_bytes(Encoding.Raw, PublicFormat.Raw)
    for secret in (pem, pem.rstrip(), der, raw, published["x"].encode(), response.data):
        assert_rejected(alice, sign_with_hmac(alice, secret))


def test_algorithm_must_match_the_key(alice: Attacker) -> None:
    for alg in ("ES256", "PS256", "RS256", "Ed448", "Ed25519", "HS256", "ES256K"):
        assert_rejected(alice, alice.with_header(alg=alg))
    elliptic, large = ec.generate_private_key(ec.SECP256R1()), rsa.generate_private_key(65537, 2048)
    message = unsigned(alice, alg="ES256")
    signature = elliptic.sign(message.encode(), ec.ECDSA(SHA256()))
    assert_rejected(alice, f"{message}.{encode(signature)}", f"{message}.{encode(signature[:64])}")
    message = unsigned(alice, alg="PS256")
    pss = padding.PSS(padding.MGF1(SHA256()), 32)
    assert_rejected(alice, f"{message}.{encode(large.sign(message.encode(), pss, SHA256()))}")


def test_hmac_with_a_known_secret_is_rejected(alice: Attacker) -> None:
    for secret in (b"", b"secret", b"changeme", alice.target_server.issuer.encode(), bytes(32)):
        assert_rejected(alice, sign_with_hmac(alice, secret))
    keys = alice.client.get("/oauth/jwks.json").json["keys"]
    assert {key["kty"] for key in keys} == {"OKP"}


@pytest.mark.parametrize(
    "kid", ["../../../../dev/null", "/proc/self/environ", "/dev/null", "file:///etc/passwd", "\x00"]
)
def test_path_traversal_in_kid_is_rejected(alice: Attacker, kid: str) -> None:
    assert_rejected(alice, sign_with_hmac(alice, b"", kid=kid), alice.with_header(kid=kid))


@pytest.mark.parametrize(
    "kid",
    [
        "x' UNION SELECT 'c2VjcmV0' -- ",
        "1 OR 1=1",
        "' OR ''='",
        "%",
        '"; DROP TABLE restante_server_key',
    ],
)
@pytest.mark.usefixtures("backend")
def test_sql_injection_in_kid_is_rejected(alice: Attacker, kid: str) -> None:
    unknown = alice.stats(alice.with_header(kid="unknown"))
    for token in (sign_with_hmac(alice, b"secret", kid=kid), alice.with_header(kid=kid)):
        response = alice.stats(token)
        assert response.is_invalid_token
        assert response.json["detail"] == unknown.json["detail"]


def test_unknown_kids_reload_the_keys_once_per_interval(alice: Attacker) -> None:
    assert alice.stats().status_code == 200
    authenticator = alice.target_server.app.extensions["restante"].authenticator
    foreign, start = OKPKey.generate_key("Ed25519"), authenticator.monotonic()
    for now in (start + 2 * KEY_RELOAD_SECONDS, start + 4 * KEY_RELOAD_SECONDS):
        authenticator.monotonic = lambda now=now: now
        before, loaded = authenticator._public_keys, []
        for number in range(100):
            header = {**header_of(alice.token), "kid": f"k{number}"}
            assert_rejected(alice, alice.forged(header=header, key=foreign))
            loaded.append(authenticator._public_keys)
        assert loaded[0] is not before
        assert loaded[-1] is loaded[0]
    assert alice.stats().status_code == 200


def test_missing_or_invalid_kid_is_rejected(alice: Attacker) -> None:
    foreign = OKPKey.generate_key("Ed25519")
    for kid in (None, "", "unknown", 1, ["x"], {"a": 1}):
        token = alice.with_header(kid=kid)
        assert_rejected(alice, token, alice.forged(header=header_of(token), key=foreign))


def test_jku_is_rejected_and_never_fetched(alice: Attacker) -> None:
    foreign = OKPKey.generate_key("Ed25519")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/jwks.json"
        header = {**header_of(alice.token), "jku": url}
        assert_rejected(alice, alice.forged(header=header, key=foreign), alice.with_header(jku=url))
        assert_rejected(alice, alice.forged(header={**header, "kid": "theirs"}, key=foreign))
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()


def test_embedded_jwk_is_rejected(alice: Attacker) -> None:
    foreign = OKPKey.generate_key("Ed25519")
    for jwk in (foreign.as_dict(private=False), foreign.as_dict(private=True)):
        header = {**header_of(alice.token), "jwk": jwk}
        assert_rejected(alice, alice.forged(header=header, key=foreign))
        del header["kid"]
        assert_rejected(alice, alice.forged(header=header, key=foreign))


def test_embedded_certificates_are_rejected(alice: Attacker) -> None:
    foreign = OKPKey.generate_key("Ed25519")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/chain.pem"
        for member in ({"x5u": url}, {"x5c": ["MIIB"]}, {"x5t": "AAAA"}):
            assert_rejected(alice, alice.with_header(**member))
            assert_rejected(
                alice, alice.forged(header={**header_of(alice.token), **member}, key=foreign)
            )
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()


@pytest.mark.parametrize(
    "member",
    [
        {"crit": ["exp-policy"], "exp-policy": 1},
        {"crit": ["b64"], "b64": False},
        {"crit": []},
        {"crit": "exp"},
        {"crit": ["alg"]},
    ],
)
def test_crit_header_is_rejected(alice: Attacker, member: dict[str, object]) -> None:
    assert_rejected(alice, alice.with_header(**member))


def test_compressed_or_encrypted_token_is_rejected(alice: Attacker) -> None:
    assert_rejected(alice, alice.with_header(zip="DEF"))
    bomb = zlib.compress(bytes(3_000_000))
    header = encode(json.dumps({"alg": "dir", "enc": "A256GCM", "zip": "DEF"}).encode())
    for token in (
        f"{header}..{encode(bytes(12))}.{encode(bomb)}.{encode(bytes(16))}",
        "a.b.c.d.e",
        f"{encode(zlib.compress(b'x'))}..{encode(bytes(64))}",
        alice.forged(header={**header_of(alice.token), "zip": "DEF"}, claims=bomb),
    ):
        assert_rejected(alice, token)


@pytest.mark.usefixtures("real_server")
def test_huge_or_deeply_nested_token_is_rejected(alice: Attacker) -> None:
    head, body, _ = alice.token.split(".")
    for size in (1_000_000, 100_000):
        text = (
            b"GET /api/v1/events HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAuthorization: Bearer "
        )
        status, _ = alice.client.raw(text + b"A" * size + b"\r\n\r\n")
        assert status in (0, 400, 401, 431)
    deep = b'{"alg":"EdDSA","typ":"at+jwt","kid":' + b"[" * 2500 + b"]" * 2500 + b"}"
    assert_rejected(alice, f"{encode(deep)}.{body}.{encode(bytes(64))}")
    claims = b'{"x":' + b"[" * 2500 + b"]" * 2500 + b"}"
    assert_rejected(
        alice, alice.forged(claims=claims), f"{head}.{encode(claims)}.{encode(bytes(64))}"
    )
    # what is longer than any field may be, as a body is
    assert len(decode(encode(deep))) == len(deep)
    response = alice.client.form("/oauth/introspect", alice.basic, token="A" * 1_000_000)
    assert response.status_code == 413
    response = alice.client.form(
        "/oauth/introspect", alice.basic, token=f"{encode(deep)}.{body}.AA"
    )
    assert response.json == {"active": False}
    assert payload_of(alice.token)["sub"] == alice.id


def test_oversized_token_is_rejected_before_it_is_decoded(
    alice: Attacker, monkeypatch: pytest.MonkeyPatch
) -> None:
    decoded: list[str] = []
    decode_part = access_tokens.decode_base64url
    monkeypatch.setattr(
        access_tokens, "decode_base64url", lambda part: decoded.append(part) or decode_part(part)
    )
    assert_rejected(alice, "A" * 1_000_000, ".".join(["A" * 300_000] * 3))
    assert not decoded
    assert_rejected(alice, alice.with_header(typ="JWT"))
    assert decoded
