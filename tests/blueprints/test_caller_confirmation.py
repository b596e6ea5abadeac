"""Each request's own transaction confirms what the process remembers about the caller.

Changes are made with plain SQL, so the process learns of them only as it would of changes that
another node made.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

import pytest
from sqlalchemy import Executable, delete, event, insert, update

from restante.auth.access_tokens import LIFETIME_SECONDS, Claims
from restante.auth.authenticator import CallerChanged
from restante.auth.rate_limits import RateLimiter
from restante.ids import new_id
from restante.models.accounts import Client, GrantedScope, Tenant
from restante.models.auth import Credential, RevokedToken, ServerKey
from restante.storage.clock import database_now
from tests.blueprints.support.problems import problem
from tests.blueprints.support.signed_requests import AUTHORITY, CLAIM, create_signer, signed
from tests.support.world import Caller, World

pytestmark = pytest.mark.usefixtures("database")


PAST = datetime(2020, 1, 1)
UNAUTHENTICATED = (401, "unauthenticated")
REVOCATIONS: dict[str, Callable[[Claims], Executable]] = {
    "principal": lambda _: update(Client).values(status="disabled"),
    "credential": lambda _: update(Credential).values(revoked_at=PAST),
    "token": lambda claims: insert(RevokedToken).values(
        principal_id=claims.principal_id, token_id=claims.token_id, expires_at=PAST
    ),
    "removed server key": lambda _: delete(ServerKey),
    "retired server key": lambda _: update(ServerKey).values(verifies_until=PAST),
}


@pytest.fixture
def settings() -> dict[str, object]:
    return {"public_url": f"https://{AUTHORITY}"}


def execute(world: World, statement: Executable) -> None:
    world.state.database.run(lambda session: session.execute(statement))


def revoke(world: World, caller: Caller, what: str) -> None:
    execute(world, REVOCATIONS[what](world.state.authenticator.identify(caller.token).claims))


def shift_process_clock(world: World, seconds: float) -> None:
    world.state.authenticator.monotonic = lambda: time.monotonic() + seconds


@pytest.mark.parametrize("name", ["publish", "read", "claim"])
def test_request_after_a_pause_runs_only_its_own_transaction(
    world: World, alice: Caller, record_statements: Callable[[], Any], name: str
) -> None:
    signer = create_signer(alice)
    send = {
        "publish": lambda: alice.publish(alice),
        "read": lambda: alice.get("A/inbox").json["events"],
        "claim": lambda: signed(alice, signer, "POST", "A/inbox/claim", CLAIM).json["events"],
    }[name]
    send()
    with record_statements() as warm:
        send()
    shift_process_clock(world, 20)
    begun: list[object] = []
    record = begun.append
    event.listen(world.state.database.engine, "begin", record)
    with record_statements() as cold:
        send()
    event.remove(world.state.database.engine, "begin", record)
    assert len(begun) == 1
    assert len(cold) <= len(warm)
    assert sum("restante_revoked_token" in statement for statement in cold) == 1


@pytest.mark.parametrize("what", REVOCATIONS)
def test_revocation_applies_to_the_next_request(world: World, alice: Caller, what: str) -> None:
    alice.claim()
    revoke(world, alice, what)
    assert problem(alice.post("A/inbox/claim", {})) == UNAUTHENTICATED


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "A/inbox/claim", {"limit": 0}),
        ("GET", "A/inbox?projects=other", None),
        ("GET", "/api/v1/agents/agt_other/inbox", None),
        ("GET", "A/inbox/subscribe", None),
        ("POST", "A/callbacks/cbk_unknown/challenge", {}),
    ],
)
def test_revoked_token_gets_401_where_no_handler_would_run_a_statement(
    world: World, alice: Caller, method: str, path: str, body: object
) -> None:
    alice.claim()
    revoke(world, alice, "token")
    assert problem(alice.call(method, path, json=body)) == UNAUTHENTICATED


def test_request_of_a_changed_caller_is_rolled_back(world: World, alice: Caller) -> None:
    alice.publish(alice)
    revoke(world, alice, "principal")
    assert alice.post("A/inbox/claim", {}).status_code == 401
    execute(world, update(Client).values(status="active"))
    assert [claimed["claim_generation"] for claimed in alice.claim()] == [1]


def test_lost_grant_and_new_signature_requirement_apply_to_the_next_request(
    world: World, alice: Caller
) -> None:
    alice.claim()
    execute(world, delete(GrantedScope).where(GrantedScope.scope.like("%:read")))
    assert problem(alice.get("A/inbox")) == (403, "insufficient-scope")
    execute(world, update(Tenant).values(require_signatures=True))
    assert problem(alice.post("A/inbox/claim", {})) == (401, "signature-missing")


def test_repeated_transaction_uses_the_nonce_and_the_rate_limit_once(
    world: World, alice: Caller
) -> None:
    signer = create_signer(alice)
    alice.publish(alice)
    vars(world.state.rate_limiter).update(vars(RateLimiter(0.001)))
    execute(world, update(Tenant).values(projects_revision=new_id()))
    assert len(signed(alice, signer, "POST", "A/inbox/claim", CLAIM).json["events"]) == 1


def test_rate_limited_request_runs_no_statement(
    world: World, alice: Caller, record_statements: Callable[[], Any]
) -> None:
    vars(world.state.rate_limiter).update(vars(RateLimiter(0.001)))
    alice.claim()
    with record_statements() as statements:
        assert alice.get("A/inbox").status_code == 429
    assert statements == []


def test_token_known_to_be_revoked_runs_no_statement(
    world: World, alice: Caller, record_statements: Callable[[], Any]
) -> None:
    revoke(world, alice, "credential")
    assert alice.get("A/inbox").status_code == 401
    with record_statements() as statements:
        assert alice.get("A/inbox").status_code == 401
    assert statements == []


def test_only_the_database_clock_ends_a_token_or_a_signature(world: World, alice: Caller) -> None:
    signer = create_signer(alice)
    for seconds in (10_000, -10_000):
        shift_process_clock(world, seconds)
        assert signed(alice, signer, "GET", "A/inbox").status_code == 200
    world.state.database.clock_offset += timedelta(seconds=400)
    assert problem(signed(alice, signer, "GET", "A/inbox")) == (401, "signature-expired")
    assert alice.get("A/inbox").status_code == 200
    world.state.database.clock_offset += timedelta(seconds=LIFETIME_SECONDS)
    assert problem(alice.get("A/inbox")) == UNAUTHENTICATED


def test_one_statement_confirms_a_group_and_detects_any_changed_member(
    world: World, alice: Caller, bob: Caller, record_statements: Callable[[], Any]
) -> None:
    authenticator = world.state.authenticator
    tokens = [alice.token, bob.token, world.narrowed(bob, ["agent:main:read"]).token]

    def confirm_all() -> None:
        callers = [authenticator.identify(token) for token in tokens]
        world.state.database.run(lambda s: (authenticator.confirm(s, callers), database_now(s)))
        assert all(caller.confirmed for caller in callers)

    confirm_all()
    with record_statements() as statements:
        confirm_all()
    assert len(statements) == 2
    revoke(world, bob, "token")
    with pytest.raises(CallerChanged):
        confirm_all()


@pytest.mark.parametrize(("seconds", "is_kept"), [(0, True), (3600, False)])
def test_new_token_evicts_old_tokens_from_memory(
    world: World, alice: Caller, seconds: int, *, is_kept: bool
) -> None:
    identify = world.state.authenticator.identify
    old = identify(alice.token)
    shift_process_clock(world, seconds)
    world.state.authenticator.load_caller(old.claims)  # This is cached as another token.
    assert (identify(alice.token).token is old.token) is is_kept


def test_lost_grant_is_reported_before_an_invalid_body(world: World, alice: Caller) -> None:
    alice.claim()
    assert alice.post("A/inbox/claim", {"limit": "x"}).status_code == 422
    execute(world, delete(GrantedScope).where(GrantedScope.scope.like("%:claim")))
    assert problem(alice.post("A/inbox/claim", {"limit": "x"})) == (403, "insufficient-scope")
