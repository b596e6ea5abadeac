"""Test the signing key that comes with an agent's access token."""

from __future__ import annotations

import base64
import hashlib
import secrets
from datetime import UTC, datetime, timedelta
from typing import Any

import httpx2
import pytest
from http_message_signatures import HTTPMessageSigner, HTTPSignatureKeyResolver, algorithms

from restante.audit.entries import SERVER
from restante.auth.access_tokens import LIFETIME_SECONDS
from restante.auth.server_keys import PUBLICATION_DELAY, rotate_keys
from tests.blueprints.oauth.login_helpers import Login
from tests.blueprints.support.problems import problem
from tests.blueprints.support.signed_requests import AUTHORITY, CLAIM, create_signer, signed
from tests.restante.snapshot import snapshot
from tests.support.factories import pass_time
from tests.support.serving import SECRET_KEY
from tests.support.signer import Signer
from tests.support.world import Caller, World, open_world

pytestmark = pytest.mark.quick

ORIGIN = f"https://{AUTHORITY}"
KEY_FIELDS = {"signing_key_id", "signing_key"}
NEW_SECRET_KEY = "another-secret-key-for-tests-that-is-long"


@pytest.fixture
def settings() -> dict[str, object]:
    return {"public_url": ORIGIN}


def claim(caller: Caller, signer: Signer | None = None, **how: Any) -> Any:
    return signed(caller, signer or create_signer(caller), "POST", "A/inbox/claim", CLAIM, **how)


def test_key_signs_only_for_its_own_token(alice: Caller) -> None:
    other = alice.signed_in()
    assert claim(alice).status_code == claim(other).status_code == 200
    assert problem(claim(other, create_signer(alice))) == (401, "signature-unknown-key")
    renamed = Signer(other.signing_key[0], alice.signing_key[1], AUTHORITY)
    assert problem(claim(other, renamed)) == (401, "signature-invalid")


def test_each_refresh_of_a_login_returns_a_new_key(login: Login) -> None:
    grant, keys = {"refresh_token": login.log_in().refresh_token}, set()
    for _ in range(2):
        form = {"client_id": login.bob.id, "refresh_token": grant["refresh_token"]}
        form["grant_type"] = "refresh_token"
        grant = login.bob.client.post("/oauth/token", data=form).json
        assert claim(login.bob.with_grant(grant)).status_code == 200
        keys.add(grant["signing_key"])
    assert len(keys) == 2


def test_services_and_other_audiences_get_no_key(alice: Caller, ci: Caller) -> None:
    for response in (ci.request_token(), alice.request_token(resource=f"{ORIGIN}/mcp")):
        assert response.status_code == 200
        assert KEY_FIELDS.isdisjoint(response.json)


def test_key_ends_with_its_token(world: World, alice: Caller, bob: Caller) -> None:
    assert claim(alice).status_code == claim(bob).status_code == 200
    world.client.post("/oauth/revoke", data={"token": alice.token}, headers=alice.basic)
    assert problem(claim(alice)) == (401, "unauthenticated")
    pass_time(world.state.database, LIFETIME_SECONDS)
    assert problem(claim(bob)) == (401, "unauthenticated")


def test_key_is_only_in_the_uncached_token_response(
    world: World, alice: Caller, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("DEBUG")
    response = alice.request_token()
    assert response.headers["Cache-Control"] == "no-store"
    alice, key = alice.with_grant(response.json), response.json["signing_key"]
    introspected = world.client.post(
        "/oauth/introspect", data={"token": alice.token}, headers=alice.basic
    )
    texts = [
        base64.urlsafe_b64decode(alice.token.split(".")[1] + "==").decode(),
        introspected.text,
        claim(alice).text,
        claim(alice, Signer(key, key, AUTHORITY)).text,  # The client has confused the two fields.
        repr(snapshot(world.state.database)),
        caplog.text,
    ]
    assert [text for text in texts if key.removeprefix("rstk_") in text] == []


def test_key_works_on_a_server_that_already_has_the_next_secret_key(
    world: World, alice: Caller, settings: dict[str, object]
) -> None:
    keys = {"secret_key": NEW_SECRET_KEY, "secret_key_previous": SECRET_KEY}
    with open_world(world.state.settings.database_url, settings | keys, populate=False) as other:
        alice.client = other.client
        assert claim(alice).status_code == 200
        alice = alice.signed_in()
        alice.client = world.client
        assert claim(alice).status_code == 200


def test_key_survives_the_rotation_of_the_server_keys(world: World, alice: Caller) -> None:
    database, seconds = world.state.database, PUBLICATION_DELAY.total_seconds() + 1
    database.run(lambda session: rotate_keys(session, [SECRET_KEY], audit=SERVER))
    pass_time(database, seconds)
    now = int(datetime.now(UTC).timestamp() + seconds)
    for caller in (alice.signed_in(), alice):
        assert claim(caller, created=now).status_code == 200


def test_outside_library_signs_with_the_key(alice: Caller) -> None:
    class TokenKey(HTTPSignatureKeyResolver):
        def resolve_private_key(self, key_id: str) -> bytes:
            return alice.signing_key[1].encode()

    digest = base64.b64encode(hashlib.sha256(CLAIM).digest()).decode()
    headers = {"Content-Type": "application/json", "Content-Digest": f"sha-256=:{digest}:"}
    url = ORIGIN + alice.address("A/inbox/claim")
    request = httpx2.Request("POST", url, headers=headers, content=CLAIM)
    HTTPMessageSigner(signature_algorithm=algorithms.HMAC_SHA256, key_resolver=TokenKey()).sign(
        request,
        key_id=alice.signing_key[0],
        expires=datetime.now(UTC) + timedelta(minutes=4),
        use_existing_digest=True,
        nonce=secrets.token_hex(16),
        covered_component_ids=("@method", "@authority", "@path", "content-digest"),
    )
    assert alice.post("A/inbox/claim", data=CLAIM, headers=dict(request.headers)).status_code == 200
    replayed = alice.post("A/inbox/claim", data=CLAIM, headers=dict(request.headers))
    assert problem(replayed) == (401, "signature-nonce-replayed")
