"""Attacks on refresh tokens."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.models import metadata
from restante.models.accounts import Client
from restante.models.auth import Login, RefreshToken
from restante.storage.clock import database_now
from tests.end_to_end.attacks.logins import begin, change_login, log_in, poll, refresh
from tests.end_to_end.attacks.members import new_member
from tests.end_to_end.attacks.target_server import Attacker, TargetTenant, wait_until_rejected
from tests.support.http_client import bearer

pytestmark = [pytest.mark.usefixtures("backend", "stopped_clock"), pytest.mark.all_databases]

ROUNDS = 20


@pytest.fixture
def bob(acme: TargetTenant) -> Attacker:
    """An agent with grants on project a, whose devices log in."""
    return acme.agent("agent:a:read", "agent:a:claim", "agent:a:publish")


def later(bob: Attacker, seconds: float) -> None:
    """Move the time of use of all spent tokens into the past."""

    def move(session: Session) -> None:
        connection = session.connection()
        for row in connection.execute(select(RefreshToken.__table__)).all():
            if row.used_at is not None:
                earlier = row.used_at - timedelta(seconds=seconds)
                own = RefreshToken.token_hash == row.token_hash
                connection.execute(update(RefreshToken).where(own).values(used_at=earlier))

    bob.target_server.run(move)


def test_refresh_rotates_the_token(bob: Attacker) -> None:
    first = log_in(bob)
    second = refresh(bob, first["refresh_token"])
    assert second.status_code == 200
    assert second.json.keys() == first.keys()
    assert second.json["refresh_token"] != first["refresh_token"]
    assert set(second.json["scope"].split()) <= set(first["scope"].split())
    assert bob.stats(second.json["access_token"]).status_code == 200
    later(bob, 11)
    assert refresh(bob, first["refresh_token"]).error == "400 invalid_grant"


@pytest.mark.parametrize("reused", [0, 1])
def test_reusing_a_spent_token_revokes_the_login(bob: Attacker, reused: int) -> None:
    made = [log_in(bob)]
    for _ in range(2):
        made.append(refresh(bob, made[-1]["refresh_token"]).json)
    if reused:
        made.append(refresh(bob, made[-1]["refresh_token"]).json)
    assert refresh(bob, made[reused]["refresh_token"]).error == "400 invalid_grant"
    assert refresh(bob, made[-1]["refresh_token"]).error == "400 invalid_grant"
    tokens = [one["access_token"] for one in made]
    wait_until_rejected(bob, *tokens)
    (alarm,) = bob.target_server.audited("refresh.reuse", bob.id)
    assert (alarm.outcome, alarm.address) == ("refused", bob.client.source_address)
    assert alarm.request_id
    assert not any(one["refresh_token"] in str(alarm) for one in made)
    # The agent's secret and its other logins still work.
    assert bob.request_token().status_code == 200
    assert refresh(bob, log_in(bob)["refresh_token"]).status_code == 200


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(2) as made:
        yield made


def test_concurrent_refreshes_get_the_same_token(bob: Attacker, pool: ThreadPoolExecutor) -> None:
    """The most recently spent token has a grace period of ten seconds."""
    token = log_in(bob)["refresh_token"]
    for _ in range(ROUNDS):
        both = [pool.submit(refresh, bob, token) for _ in range(2)]
        responses = [one.result() for one in both]
        assert [response.status_code for response in responses] == [200, 200]
        (token,) = {response.json["refresh_token"] for response in responses}
    assert bob.target_server.audited("refresh.reuse", bob.id) == []
    living = select(RefreshToken.token_hash).join(Login, Login.family_id == RefreshToken.family_id)
    mine = Login.principal_id == bob.raw, RefreshToken.used_at.is_(None)
    assert len(bob.target_server.run(lambda s: s.execute(living.where(*mine)).all())) == 1


def test_token_of_another_client_is_rejected(bob: Attacker, acme: TargetTenant) -> None:
    eve = acme.agent()
    token = log_in(bob)["refresh_token"]
    assert refresh(bob, token, eve.id).error == "400 invalid_grant"
    (alarm,) = bob.target_server.audited("refresh.reuse", bob.id)
    assert (alarm.actor_kind, alarm.actor_id) == ("client", eve.id)
    assert refresh(bob, token).error == "400 invalid_grant"
    # An authenticated client is rejected too.
    token = log_in(bob)["refresh_token"]
    form = {"grant_type": "refresh_token", "refresh_token": token}
    assert bob.client.form("/oauth/token", eve.basic, **form).error == "400 invalid_grant"


def test_refresh_cannot_add_scopes(bob: Attacker) -> None:
    token = log_in(bob, scope="agent:a:read")["refresh_token"]
    for scope in (
        *("agent:a:read agent:a:claim", "agent:a:publish", "agent:*:read", "agent:b:read"),
        *("agent:a:read  agent:a:read", "tenant:events:publish", "\x00"),
    ):
        assert refresh(bob, token, scope=scope).error == "400 invalid_scope"
    assert refresh(bob, token).json["scope"] == "agent:a:read"


def test_narrowed_scope_can_be_restored(bob: Attacker) -> None:
    token = log_in(bob, scope="agent:a:claim agent:a:read")["refresh_token"]
    narrow = refresh(bob, token, scope="agent:a:read").json
    assert narrow["scope"] == "agent:a:read"
    assert (
        bob.post("A/inbox/claim", {}, headers=bearer(narrow["access_token"])).problem
        == "403 insufficient-scope"
    )
    assert refresh(bob, narrow["refresh_token"]).json["scope"] == "agent:a:claim agent:a:read"


def test_expired_login_cannot_refresh(bob: Attacker) -> None:
    token = refresh(bob, log_in(bob)["refresh_token"]).json["refresh_token"]
    now = bob.target_server.run(database_now)
    change_login(bob, expires_at=now - timedelta(seconds=1))
    assert refresh(bob, token).error == "400 invalid_grant"
    assert bob.target_server.audited("refresh.reuse", bob.id) == []
    change_login(bob, expires_at=now + timedelta(days=1))
    assert refresh(bob, token).status_code == 200


def test_disabled_agent_cannot_refresh(bob: Attacker) -> None:
    token = log_in(bob)["refresh_token"]
    own = update(Client).where(Client.principal_id == bob.raw)
    bob.target_server.change(own.values(status="disabled"))
    assert refresh(bob, token).error == "400 invalid_grant"
    assert refresh(bob, token, scope="agent:b:read").error == "400 invalid_grant"
    bob.target_server.change(own.values(status="active"))
    assert refresh(bob, token).status_code == 200


def test_database_dump_contains_no_secrets(bob: Attacker, acme: TargetTenant) -> None:
    begun = begin(bob)
    first = log_in(bob)
    second = refresh(bob, first["refresh_token"]).json
    secrets = [
        *(begun["device_code"], begun["user_code"], begun["user_code"].replace("-", "")),
        *(first["refresh_token"], second["refresh_token"], second["access_token"]),
        *(bob.secret, first["signing_key"], second["signing_key"]),
    ]
    for table in metadata.sorted_tables:
        rows = bob.target_server.run(lambda s, t=table: s.execute(select(t)).all())
        dump = repr([tuple(row) for row in rows])
        assert not [secret for secret in secrets if secret in dump], table.name
    assert new_member(acme).approve(begun["user_code"]).status_code == 200
    assert poll(bob, begun["device_code"]).status_code == 200
