"""Tests that authentication rate limits are shared by two nodes on one database.

Neither the response nor the work done may reveal whether a client exists.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from app import create_app
from restante.accounts import enrollment
from restante.auth.oauth import assertions
from restante.auth.oauth.assertions import ASSERTION_TYPE
from restante.auth.oauth.device_approval import MAX_WRONG_CODES
from restante.auth.rate_limits import MAX_FAILURES
from restante.members.links import create_link
from restante.models.members import LinkPurpose, Role
from restante_server.config import Settings
from tests.blueprints.console.support.browser import Browser, make_member, signed_in
from tests.blueprints.console.support.logins import device
from tests.blueprints.oauth.forged_tokens import encode
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.statements import collect_statements
from tests.support.serving import SECRET_KEY
from tests.support.world import World, open_world, unknown_id, verbs


@pytest.fixture
def worlds(database: TestDatabase) -> Iterator[tuple[World, World]]:
    """Two applications, as on two hosts."""
    with open_world(database.url, {}) as first:
        app = create_app(Settings(database_url=database.url, secret_key=SECRET_KEY))
        yield first, World(app, app.test_client(), first.tenants)
        app.extensions["restante"].database.engine.dispose()


def request_token_from(world: World, client_id: str, secret: str, address: str) -> Any:
    """Request a token with a client secret from the given address."""
    return world.client.post(
        "/oauth/token",
        data={"grant_type": "client_credentials"},
        auth=(client_id, secret),
        environ_base={"REMOTE_ADDR": address},
    )


@pytest.mark.slow
@pytest.mark.parametrize("path", ["token", "revoke", "introspect", "device_authorization"])
def test_failures_from_other_addresses_do_not_lock_out_a_client(
    worlds: tuple[World, World], path: str
) -> None:
    alice = worlds[0].agent("acme", "alice", verbs("main"))
    for number in range(MAX_FAILURES):
        response = worlds[number % 2].client.post(
            f"/oauth/{path}",
            data={"grant_type": "client_credentials", "token": "x"},
            auth=(alice.id, "wrong"),
            environ_base={"REMOTE_ADDR": "192.0.2.1"},
        )
        assert response.status_code == 401
    for world in worlds:
        assert request_token_from(world, alice.id, "wrong", "192.0.2.1").status_code == 429
        assert request_token_from(world, alice.id, alice.secret, "198.51.100.1").status_code == 200


@pytest.mark.parametrize("address", ["192.0.2.{}", "2001:db8::{}"])
def test_address_limit_is_shared_across_nodes(worlds: tuple[World, World], address: str) -> None:
    """The limit applies to any client id, and to a whole IPv6 network."""
    alice = worlds[0].agent("acme", "alice", verbs("main"))
    of_one_network = address.startswith("2001")
    for number in range(MAX_FAILURES):
        there = address.format(number if of_one_network else 7)
        assert (
            request_token_from(worlds[number % 2], unknown_id("agt"), "x", there).status_code == 401
        )
    for world in worlds:
        there = address.format(99 if of_one_network else 7)
        assert request_token_from(world, alice.id, "wrong", there).status_code == 429
        assert request_token_from(world, alice.id, alice.secret, there).status_code == 200


def test_user_code_limit_is_shared_across_nodes(worlds: tuple[World, World]) -> None:
    """Switching nodes or addresses does not reset a member's limit."""
    first, second = worlds
    who = make_member(first, role=Role.TENANT_ADMIN)
    there, elsewhere = signed_in(first, who), signed_in(second, who)
    waiting = device(first, first.agent("acme", "a", verbs("main")).id)
    for number in range(MAX_WRONG_CODES):
        browser = (there, elsewhere)[number % 2]
        browser.address = f"192.0.2.{number}"
        browser.get("/device")
        assert browser.send("/device", user_code="BCDFG-HJKLM").status_code == 404
    for browser in (there, elsewhere):
        browser.address = "198.51.100.1"
        browser.get("/device")
        assert browser.send("/device", user_code=waiting.user_code).status_code == 429


def test_sign_in_limit_is_shared_across_nodes(worlds: tuple[World, World]) -> None:
    who = make_member(worlds[0])
    good = worlds[0].state.database.run(lambda s: create_link(s, who, LinkPurpose.SIGN_IN))
    statuses = []
    for number in range(MAX_FAILURES + 2):
        browser = Browser(worlds[number % 2], f"198.51.100.{2 + number}")
        browser.get(f"/sign-in/{good}")
        browser.address = "192.0.2.9"
        token = browser.page.one("input", name="csrf").attributes["value"]
        statuses.append(browser.post(f"/sign-in/rstl_{number}", {"csrf": token}).status_code)
    assert statuses == [statuses[0]] * MAX_FAILURES + [429, 429]
    assert statuses[0] in (404, 410)
    for world in worlds:
        browser = Browser(world, "192.0.2.9")
        assert browser.get(f"/sign-in/{good}").status_code == 200


def forged_assertion(assertion_alg: str, sub: str) -> str:
    """Return a client assertion with an invalid signature."""
    head = f'{{"alg":"{assertion_alg}","typ":"JWT"}}'.encode()
    body = f'{{"iss":"{sub}","sub":"{sub}","aud":"x","jti":"j","exp":9999999999}}'.encode()
    return f"{encode(head)}.{encode(body)}.{encode(bytes(64 if assertion_alg != 'PS512' else 256))}"


@pytest.mark.parametrize("way", ["secret", "EdDSA", "ES256", "PS512"])
def test_unknown_and_known_clients_cause_the_same_work(
    worlds: tuple[World, World], way: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The hash comparison, signature check and number of queries are the same."""
    world = worlds[0]
    alice = world.agent("acme", "alice", verbs("main"))
    work: list[str] = []
    for module, name in (
        (enrollment, "hash_secret"),
        (enrollment.hmac, "compare_digest"),
        (assertions, "verify_signature"),
    ):
        real = getattr(module, name)
        monkeypatch.setattr(
            module, name, lambda *a, real=real, name=name: work.append(name) or real(*a)
        )
    reported = []
    for number, client_id in enumerate((alice.id, unknown_id("agt"), "nobody")):
        # The first failure runs different statements, so measure the second.
        for _ in range(2):
            work.clear()
            with collect_statements(world.state.database.engine) as asked:
                response = request_with_bad_credentials(world, way, client_id, number)
        reported.append(
            (len(asked), response.status_code, response.get_data(), "hash_secret" in work)
        )
        assert ("compare_digest" if way == "secret" else "verify_signature") in work, client_id
    assert reported == [reported[0]] * 3
    assert reported[0][1] == 401


def request_with_bad_credentials(world: World, way: str, client_id: str, number: int) -> Any:
    """Request a token with a wrong secret or a forged assertion."""
    address = f"192.0.2.{number}"
    if way == "secret":
        return request_token_from(world, client_id, "wrong", address)
    form = {
        "grant_type": "client_credentials",
        "client_assertion_type": ASSERTION_TYPE,
        "client_assertion": forged_assertion(way, client_id),
    }
    return world.client.post("/oauth/token", data=form, environ_base={"REMOTE_ADDR": address})


def test_wrong_user_codes_of_one_tenant_do_not_lock_out_another(
    worlds: tuple[World, World], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = worlds[0]
    monkeypatch.setattr("restante.auth.oauth.device_approval.MAX_WRONG_CODES_PER_TENANT", 2)
    monkeypatch.setattr("restante.auth.oauth.device_approval.MAX_WRONG_CODES", 2)
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", role=Role.TENANT_ADMIN)
    admin = signed_in(world, role=Role.TENANT_ADMIN)
    for status in (404, 404, 429):
        rival.get("/device")
        assert rival.send("/device", user_code="BCDFG-HJKLM").status_code == status
    admin.get("/device")
    assert admin.send("/device", user_code=device(world).user_code).status_code == 200
