"""Tests for device login and refresh over HTTP. The attacks are in tests/end_to_end/attacks."""

from __future__ import annotations

from functools import partial

import pytest
from sqlalchemy import select
from werkzeug.test import TestResponse

from restante.auth.denials import MAX_DEVICE_LOGINS, MAX_INVALID_GRANTS
from restante.auth.oauth.device_flow import ANY_AGENT
from restante.models.audit import AuditEntry
from tests.blueprints.oauth.login_helpers import Login
from tests.blueprints.support.tokens import identify_token, read_inbox
from tests.support.clock import FakeClock
from tests.support.world import World, verbs

pytestmark = pytest.mark.usefixtures("stopped_clock")

DEVICE = "urn:ietf:params:oauth:grant-type:device_code"
ISSUER = "https://mail.example"


@pytest.fixture
def settings() -> dict[str, object]:
    return {"public_url": ISSUER}


def post(world: World, path: str, **form: str) -> TestResponse:
    return world.client.post(f"/oauth/{path}", data=form)


def begin(login: Login, client: str | None = None, **form: str) -> TestResponse:
    named = client or login.bob.id
    return post(login.world, "device_authorization", client_id=named, **form)


def poll(login: Login, code: str, client: str | None = None) -> TestResponse:
    named = client or login.bob.id
    return post(login.world, "token", grant_type=DEVICE, device_code=code, client_id=named)


def refresh(login: Login, token: str, client: str | None = None, **form: str) -> TestResponse:
    named = client or login.bob.id
    return post(
        login.world,
        "token",
        grant_type="refresh_token",
        refresh_token=token,
        client_id=named,
        **form,
    )


def log_in(login: Login, client: str | None = None, **form: str) -> TestResponse:
    begun = begin(login, client, **form).json
    assert login.approve(begun["user_code"], principal_id=login.principal_id)
    response = poll(login, begun["device_code"], client)
    assert response.status_code == 200, response.text
    return response


def error(response: TestResponse) -> tuple[int, str]:
    assert response.headers["Cache-Control"] == "no-store"
    assert response.mimetype == "application/json"
    return response.status_code, str(response.json["error"])


def audited(login: Login, action: str) -> list[tuple[str, str | None, str | None, str]]:
    """Return (actor kind, actor id, target, reason) of an action's entries, oldest first."""
    wanted = select(
        AuditEntry.actor_kind,
        AuditEntry.actor_id,
        AuditEntry.target,
        AuditEntry.reason,
    ).where(AuditEntry.action == action)
    rows = login.run(lambda s: s.execute(wanted.order_by(AuditEntry.at)).all())
    return [tuple(row) for row in rows]


def test_device_polls_until_approved_and_gets_tokens(login: Login) -> None:
    response = begin(login, host="shed", scope="agent:main:read")
    begun = response.json
    assert response.headers["Cache-Control"] == "no-store"
    assert begun == {
        "device_code": begun["device_code"],
        "user_code": begun["user_code"],
        "verification_uri": f"{ISSUER}/device",
        "verification_uri_complete": f"{ISSUER}/device?user_code={begun['user_code']}",
        "expires_in": 600,
        "interval": 5,
    }
    assert error(poll(login, begun["device_code"])) == (400, "authorization_pending")
    login.pass_time(1)
    assert error(poll(login, begun["device_code"])) == (400, "slow_down")
    login.pass_time(6)
    assert error(poll(login, begun["device_code"])) == (400, "slow_down")
    login.pass_time(16)
    assert error(poll(login, begun["device_code"])) == (400, "authorization_pending")
    found = login.approve(begun["user_code"])
    assert (found.authorization.host, found.authorization.requested_scopes) == (
        "shed",
        "agent:main:read",
    )
    login.pass_time(16)
    let_in = poll(login, begun["device_code"])
    assert let_in.status_code == 200
    assert let_in.json.keys() == {
        *("access_token", "token_type", "expires_in", "scope", "refresh_token", "agent_name"),
        *("signing_key_id", "signing_key"),
    }
    assert let_in.json["scope"] == "agent:main:read"
    assert identify_token(login.world, let_in.json["access_token"])["id"] == login.bob.id
    assert error(poll(login, begun["device_code"])) == (400, "invalid_grant")


def test_wrong_client_and_unknown_or_expired_code_are_rejected(login: Login) -> None:
    code = begin(login).json["device_code"]
    eve = login.world.agent("acme", "eve", verbs("main"))
    assert error(poll(login, code, eve.id)) == (400, "invalid_grant")
    assert error(poll(login, code, ANY_AGENT)) == (400, "invalid_grant")
    assert error(poll(login, "rstd_nothing")) == (400, "invalid_grant")
    assert error(poll(login, code)) == (400, "authorization_pending")
    login.pass_time(601)
    assert error(poll(login, code)) == (400, "expired_token")
    assert [entry[:2] for entry in audited(login, "token.refuse")] == [
        ("client", eve.id),
        ("client", ANY_AGENT),
        ("client", login.bob.id),
    ]


@pytest.mark.parametrize(
    "named", ["agt_" + "0" * 32, "nobody", "svc_" + "0" * 32, "agt_\u00e9", "restante-agents"]
)
def test_unknown_client_gets_no_device_code(login: Login, named: str) -> None:
    response = begin(login, named)
    assert error(response) == (401, "invalid_client")
    assert error(post(login.world, "device_authorization", host="x")) == (401, "invalid_client")


def test_invalid_agent_scope_gets_no_device_code(login: Login) -> None:
    for scope in ("agent:*:read", "tenant:audit:read", "\x00", "x" * 300):
        assert error(begin(login, scope=scope)) == (400, "invalid_scope")


def test_refresh_tokens_rotate_and_reuse_ends_the_login(login: Login, key_clock: FakeClock) -> None:
    world = login.world
    first = log_in(login, ANY_AGENT).json
    second = refresh(login, first["refresh_token"], ANY_AGENT).json
    third = refresh(login, second["refresh_token"], ANY_AGENT).json
    assert read_inbox(world, third["access_token"]).status_code == 200
    assert error(refresh(login, first["refresh_token"], ANY_AGENT)) == (400, "invalid_grant")
    assert error(refresh(login, third["refresh_token"], ANY_AGENT)) == (400, "invalid_grant")
    key_clock.now += 0.5
    for dead in (first, second, third):
        assert read_inbox(world, dead["access_token"]).status_code == 401
    bob = login.bob.id
    assert audited(login, "refresh.reuse") == [
        ("client", ANY_AGENT, bob, "the refresh token was already used")
    ]
    assert [entry[2] for entry in audited(login, "token.refuse")] == [bob]


def test_optional_client_credentials_are_verified_on_refresh(login: Login) -> None:
    token = log_in(login).json["refresh_token"]
    form = {"grant_type": "refresh_token", "refresh_token": token}
    for secret, status in (("wrong", 401), (login.bob.secret, 200)):
        response = login.world.client.post("/oauth/token", data=form, auth=(login.bob.id, secret))
        assert response.status_code == status, response.text


def test_invalid_grants_are_rate_limited_per_address(login: Login) -> None:
    token = log_in(login).json["refresh_token"]
    for _ in range(MAX_INVALID_GRANTS):
        assert error(refresh(login, "rstr_guess")) == (400, "invalid_grant")
    response = refresh(login, "rstr_guess")
    assert error(response) == (429, "temporarily_unavailable")
    assert 1 <= int(response.headers["Retry-After"]) <= 60
    newest = refresh(login, token).json["refresh_token"]
    assert refresh(login, token, ANY_AGENT).status_code == 429
    login.pass_time(61)
    assert error(refresh(login, newest)) == (400, "invalid_grant"), "the reuse ended the login"


def test_device_logins_are_limited_per_minute(login: Login) -> None:
    """Web pages and authenticated clients do not share the limit of their address."""
    client_id = login.bob.id
    send = partial(
        login.world.client.post, "/oauth/device_authorization", data={"client_id": client_id}
    )
    assert send(headers={"Origin": "https://evil.example"}).status_code == 200
    for _ in range(MAX_DEVICE_LOGINS):
        assert begin(login).status_code == 200
    assert error(begin(login)) == (429, "temporarily_unavailable")
    assert send(auth=(client_id, login.bob.secret)).status_code == 200
    login.pass_time(61)
    assert begin(login).status_code == 200


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "evil.example"},
        {"X-Forwarded-Host": "evil.example", "X-Forwarded-Proto": "http"},
        {"Host": "["},
    ],
)
def test_host_header_does_not_affect_responses(login: Login, headers: dict[str, str]) -> None:
    """Behind a TLS-terminating proxy, the host and scheme cannot be trusted."""
    form = {"client_id": login.bob.id}
    response = login.world.client.post("/oauth/device_authorization", data=form, headers=headers)
    assert response.status_code in (200, 400)
    assert "evil" not in response.text
    form = {"grant_type": "client_credentials"}
    auth = (login.bob.id, login.bob.secret)
    response = login.world.client.post("/oauth/token", data=form, headers=headers, auth=auth)
    assert response.status_code in (200, 400), response.text


@pytest.mark.parametrize("blank", [" ", "   ", "\t", "\r\n"])
def test_scope_of_only_white_space_is_invalid_in_every_grant(login: Login, blank: str) -> None:
    world, client = login.world, login.bob.id
    begun = begin(login).json
    assert login.approve(begun["user_code"])
    refresh_token = log_in(login).json["refresh_token"]
    device_grant = {"grant_type": DEVICE, "device_code": begun["device_code"], "client_id": client}
    for response in (
        login.bob.request_token(blank),
        begin(login, scope=blank),
        refresh(login, refresh_token, scope=blank),
        post(world, "token", **device_grant, scope=blank),
    ):
        assert error(response) == (400, "invalid_scope")
    # Nothing was spent, and an empty parameter counts as omitted.
    assert refresh(login, refresh_token, scope="").status_code == 200
    assert post(world, "token", **device_grant).status_code == 200
