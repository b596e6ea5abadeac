"""Access tokens with tampered, expired or wrong claims."""

from __future__ import annotations

import json
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from joserfc.jwk import OKPKey

from restante.auth.access_tokens import LEEWAY_SECONDS, LIFETIME_SECONDS
from restante.auth.credentials import add_client_key
from tests.blueprints.oauth.forged_tokens import decode, encode, header_of, payload_of
from tests.end_to_end.attacks.target_server import Attacker, TargetTenant, assert_rejected
from tests.support.world import unknown_id

ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"


def assert_accepted(alice: Attacker, *tokens: str) -> None:
    for token in tokens:
        response = alice.stats(token)
        assert response.status_code == 200, response.data


def test_damaged_signature_is_rejected(alice: Attacker) -> None:
    head, body, signature = alice.token.split(".")
    raw = decode(signature)
    assert_rejected(alice, f"{head}.{body}.", f"{head}.{body}", f"{head}.{body}.{encode(raw[:32])}")
    assert_rejected(alice, alice.token[:-4], f"{alice.token}.")
    for index in (0, 31, 63):
        flipped = bytes([*raw[:index], raw[index] ^ 1, *raw[index + 1 :]])
        assert_rejected(alice, f"{head}.{body}.{encode(flipped)}")
    assert_rejected(
        alice, f"{head}.{body}.{encode(raw + raw)}", f"{head}.{body}.{signature}.{signature}"
    )


def test_swapped_payload_is_rejected(alice: Attacker) -> None:
    other = alice.signed_in("agent:a:read").token.split(".")
    head, _, signature = alice.token.split(".")
    assert_rejected(alice, f"{head}.{other[1]}.{signature}", f"{head}.{other[1]}.{other[2][::-1]}")


def test_duplicate_claim_is_rejected(alice: Attacker, acme: TargetTenant) -> None:
    victim = acme.agent()
    plain = json.dumps(payload_of(alice.token))[1:-1]
    for first, second in ((victim.id, alice.id), (alice.id, victim.id)):
        rest = plain.replace(f'"sub": "{alice.id}", ', "")
        assert rest != plain
        claims = f'{{"sub":"{first}",{rest},"sub":"{second}"}}'.encode()
        assert_rejected(alice, alice.forged(claims=claims))
    scopes = f'{{"scope":"agent:b:read",{plain}}}'.encode()
    assert_rejected(alice, alice.forged(claims=scopes))


def test_noncanonical_encoding_is_rejected(alice: Attacker) -> None:
    head, body, signature = alice.token.split(".")
    # 64 bytes leave four bits of the last letter unused
    last = ALPHABET[ALPHABET.index(signature[-1]) ^ 1]
    assert_rejected(
        alice,
        f"{alice.token}==",
        f"{head}=.{body}.{signature}",
        f"{head}.{body}.{signature[:-1]}{last}",
        f"{head}.{body}.{signature[:40]}+/{signature[42:]}",
    )
    if set("-_") & set(alice.token):
        assert_rejected(alice, alice.token.replace("-", "+").replace("_", "/"))
    for spaced in (f"{head}.{body}\t.{signature}", f"{head}. {body}.{signature}"):
        assert_rejected(alice, spaced)


def test_expired_token_is_rejected(alice: Attacker) -> None:
    """There is no leeway, because tokens are issued and checked with the same clock."""
    now = alice.target_server.now()
    assert_rejected(
        alice,
        alice.with_claims(iat=now - 60, exp=now - 1),
        alice.with_claims(iat=now - 700, exp=now - 100),
    )
    assert_accepted(alice, alice.with_claims(iat=now - 60, exp=now + 60))
    assert LEEWAY_SECONDS <= 30


def test_future_nbf_is_rejected(alice: Attacker) -> None:
    now = alice.target_server.now()
    assert_rejected(
        alice,
        alice.with_claims(nbf=now + 600),
        alice.with_claims(nbf=str(now)),
        alice.with_claims(nbf=now + 60),
    )


def test_future_iat_is_rejected(alice: Attacker) -> None:
    now = alice.target_server.now()
    assert_rejected(
        alice, alice.with_claims(iat=now + 600, exp=now + 1200), alice.with_claims(iat=now + 60)
    )


def test_missing_exp_or_iat_is_rejected(alice: Attacker) -> None:
    assert_rejected(alice, alice.with_claims(exp=None), alice.with_claims(iat=None))


@pytest.mark.parametrize(
    "exp", ['"9999999999"', "1e400", "true", "null", "-1", "1" + "0" * 18, "[]", "1.5"]
)
def test_invalid_exp_is_rejected(alice: Attacker, exp: str) -> None:
    claims = {k: v for k, v in payload_of(alice.token).items() if k != "exp"}
    text = json.dumps(claims)[:-1] + f',"exp":{exp}}}'
    assert_rejected(alice, alice.forged(claims=text.encode()))
    now = alice.target_server.now()
    assert_rejected(alice, alice.with_claims(iat=now, exp=now + LIFETIME_SECONDS + 1))
    assert_rejected(alice, alice.with_claims(exp=[now + 60]))


def test_wrong_audience_is_rejected(alice: Attacker) -> None:
    issuer = alice.target_server.issuer
    for aud in (
        "https://other.example",
        f"{issuer}/",
        issuer.upper(),
        f"{issuer}/api/v1",
        alice.id,
    ):
        assert_rejected(alice, alice.with_claims(aud=aud), alice.with_claims(aud=[aud]))


def test_missing_audience_is_rejected(alice: Attacker) -> None:
    odd: list[Any] = [[], {}, "", 1, True, {alice.target_server.issuer: 1}]
    assert_rejected(
        alice, alice.with_claims(aud=None), *(alice.with_claims(aud=aud) for aud in odd)
    )


def test_audience_list_with_the_server_is_accepted(alice: Attacker) -> None:
    assert_accepted(
        alice, alice.with_claims(aud=["https://other.example", alice.target_server.issuer])
    )
    assert_accepted(alice, alice.with_claims(aud=[alice.target_server.issuer]))


def test_wrong_issuer_is_rejected(alice: Attacker) -> None:
    issuer = alice.target_server.issuer
    for iss in (
        *("https://other.example", f"{issuer}/", issuer.upper()),
        *(issuer.replace("http:", "https:"), [issuer], None),
    ):
        assert_rejected(alice, alice.with_claims(iss=iss))


def test_id_token_is_not_an_access_token(alice: Attacker) -> None:
    now = alice.target_server.now()
    idp = OKPKey.generate_key("Ed25519")
    claims = {
        "iss": "https://accounts.example",
        "aud": "client-1",
        "sub": "8c1f",
        "iat": now,
        "exp": now + 300,
        "nonce": "n",
    }
    assert_rejected(
        alice,
        alice.forged(header={"alg": "EdDSA", "typ": "JWT", "kid": "i"}, claims=claims, key=idp),
    )
    assert_rejected(alice, alice.with_header(typ="JWT"))
    own = {
        **claims,
        "iss": alice.target_server.issuer,
        "aud": alice.target_server.issuer,
        "sub": alice.id,
    }
    assert_rejected(
        alice, alice.forged(header={**header_of(alice.token), "typ": "JWT"}, claims=own)
    )
    assert_rejected(alice, alice.forged(claims=own))


def test_missing_or_wrong_typ_is_rejected(alice: Attacker) -> None:
    assert_rejected(alice, alice.with_header(typ=None))
    for typ in ("", " ", "jwt", "id+jwt", "at", "application/jwt", "at+jwt ", ["at+jwt"], 1):
        assert_rejected(alice, alice.with_header(typ=typ))


def test_typ_is_case_insensitive(alice: Attacker) -> None:
    for typ in ("AT+JWT", "at+JWT", "application/at+jwt", "Application/At+Jwt"):
        assert_accepted(alice, alice.with_header(typ=typ))


def test_assertions_and_tokens_are_not_interchangeable(alice: Attacker) -> None:
    target_server, key = alice.target_server, Ed25519PrivateKey.generate()
    jwk = OKPKey.import_key(key.public_key()).as_dict(private=False)
    target_server.run(lambda s: add_client_key(s, alice.raw, jwk))
    now = target_server.now()
    claims = {
        "iss": alice.id,
        "sub": alice.id,
        "aud": target_server.issuer,
        "jti": unknown_id("x"),
        "iat": now,
        "exp": now + 60,
    }
    parts = [json.dumps(p).encode() for p in ({"alg": "EdDSA", "typ": "JWT"}, claims)]
    message = ".".join(map(encode, parts))
    assert_rejected(alice, f"{message}.{encode(key.sign(message.encode()))}")
    for token in (alice.token, alice.with_claims(iss=alice.id)):
        response = alice.client.form(
            "/oauth/token",
            grant_type="client_credentials",
            client_assertion=token,
            client_assertion_type="urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
        )
        assert response.error == "401 invalid_client"
