"""Logging in with the device flow (RFC 8628) and logging out, on a fake clock."""

from __future__ import annotations

from pathlib import Path

import pytest

from restante_agent import ConfigurationError, RestanteError, Unreachable
from restante_agent.errors import (
    InvalidScope,
    LoginBusy,
    LoginDenied,
    OAuthError,
    UnexpectedResponse,
)
from tests.sdk.python.auth.fake_oauth_server import (
    Device,
    oauth_error,
    reset_connection,
)
from tests.sdk.python.fake_responses import AGENT, BASE
from tests.support.clock import FakeClock

pytestmark = pytest.mark.quick


@pytest.fixture
def device(clock: FakeClock, tmp_path: Path) -> Device:
    return Device(clock, tmp_path)


def test_login_shows_the_code_polls_and_stores_the_tokens(device: Device) -> None:
    device.approve_after(12)
    result = device.log_in(AGENT, "agent:demo:read", "agent:demo:claim")
    (codes,) = device.shown_codes
    assert codes.user_code == "BCDFG-HJKLM"
    assert codes.verification_uri_complete == f"{BASE}/device?user_code=BCDFG-HJKLM"
    assert "rstd" not in repr(codes)
    first = device.server.requests[0]
    assert first == {
        "client_id": AGENT,
        "host": "laptop",
        "scope": "agent:demo:read agent:demo:claim",
    }
    assert device.clock.slept == [5.0, 5.0, 5.0]
    tokens = device.open_store().read()
    assert tokens == result.tokens
    assert (tokens.refresh_token, tokens.client_id) == ("rstr_1", AGENT)
    assert tokens.expires_at == device.clock.now + 600


def test_member_chooses_the_agent_and_default_scopes(device: Device) -> None:
    device.approve_after(0)
    result = device.log_in("restante-agent")
    assert "scope" not in device.server.requests[0]
    assert result.store.agent_id == AGENT
    assert device.open_store().read() == result.tokens
    assert result.tokens.client_id == "restante-agent"


def test_slow_down_and_lost_responses_increase_the_poll_interval(device: Device) -> None:
    device.server.next_faults = [oauth_error(400, "slow_down"), oauth_error(400, "slow_down")]
    device.approve_after(16)
    device.log_in()
    assert device.clock.slept == [5.0, 10.0, 15.0]
    device.clock.slept.clear()
    device.server.decision, device.server.next_faults = None, [reset_connection]
    device.server.interval = 5
    device.approve_after(6)
    device.log_in()
    assert device.clock.slept == [5.0, 10.0]


def test_polling_honours_retry_after(device: Device) -> None:
    wait = {"retry-after": "30"}
    device.server.next_faults = [
        oauth_error(429, "temporarily_unavailable", **wait),
        oauth_error(503, "temporarily_unavailable"),
    ]
    device.approve_after(1)
    device.server.interval = 1
    device.log_in()
    assert device.clock.slept[:3] == [1.0, 30.0, 1.0]


@pytest.mark.parametrize(
    ("code", "error", "message"),
    [
        ("access_denied", LoginDenied, "denied, or its approval was cancelled"),
        ("expired_token", LoginDenied, "code expired"),
        ("invalid_grant", LoginDenied, "Log in again"),
        ("invalid_scope", InvalidScope, "invalid_scope"),
        ("unheard_of", OAuthError, "unheard_of"),
    ],
)
def test_refusal_stops_polling_and_stores_nothing(
    device: Device, code: str, error: type[RestanteError], message: str
) -> None:
    device.server.decision = code
    with pytest.raises(error, match=message):
        device.log_in()
    assert device.open_store().read() is None
    assert len(device.server.polled_at) == 1


def test_polling_stops_when_the_code_expires(device: Device) -> None:
    device.server.next_faults = [reset_connection] * 1000
    with pytest.raises(LoginDenied, match="expired_token"):
        device.log_in()
    assert 600 <= sum(device.clock.slept) <= 660


@pytest.mark.parametrize(
    ("metadata", "message"),
    [
        (
            {"issuer": "http://127.0.0.1:8000"},
            "identifies itself as 'http://127.0.0.1:8000'.*--url",
        ),
        ({"token_endpoint": "https://evil.example/oauth/token"}, "is not under"),
        ({"token_endpoint": f"{BASE}.evil.example/x"}, "is not under"),
        ({"device_authorization_endpoint": f"{BASE}1/x"}, "is not under"),
        ({"token_endpoint": None}, "is not under"),
    ],
)
def test_foreign_issuer_or_endpoint_is_refused(
    device: Device, metadata: dict[str, object], message: str
) -> None:
    device.server.metadata = metadata
    with pytest.raises(UnexpectedResponse, match=message):
        device.log_in()
    assert not device.server.requests


def test_token_for_another_agent_is_refused(device: Device) -> None:
    device.server.subject = "agt_0190000000007000800000000000000b"
    device.approve_after(0)
    with pytest.raises(UnexpectedResponse, match=r"issued a login for agt_.*b, but you requested"):
        device.log_in()


def test_new_login_replaces_and_revokes_the_previous_one(device: Device) -> None:
    device.approve_after(0)
    device.log_in()
    device.server.interval = 1
    device.log_in("restante-agent")
    assert device.server.revoked == ["rstr_1"]
    tokens = device.open_store().read()
    assert tokens
    assert tokens.refresh_token == "rstr_2"


def test_logout_revokes_and_deletes_the_login(device: Device) -> None:
    device.approve_after(0)
    device.log_in()
    assert device.log_out()
    assert device.server.revoked == ["rstr_1"]
    assert device.open_store().read() is None
    assert not device.log_out()


def test_failed_revocation_keeps_the_login_unless_local(
    device: Device, monkeypatch: pytest.MonkeyPatch
) -> None:
    device.approve_after(0)
    device.log_in()
    monkeypatch.setattr(device.server, "answer", reset_connection)
    with pytest.raises(Unreachable):
        device.log_out()
    assert device.open_store().read()
    assert device.log_out(local=True)
    assert device.open_store().read() is None


def test_undecryptable_login_can_be_replaced_or_deleted(device: Device) -> None:
    device.approve_after(0)
    device.log_in()
    device.open_store().path.with_name("login.key").unlink()
    with pytest.raises(ConfigurationError, match=r"is unavailable.*logout --local"):
        device.log_out()
    device.server.interval = 1
    device.log_in()
    assert device.open_store().read()
    device.open_store().path.with_name("login.key").unlink()
    device.log_out(local=True)
    assert device.open_store().read() is None


def test_login_raises_login_busy_while_the_store_is_locked(device: Device) -> None:
    device.approve_after(0)
    holder = device.open_store()
    assert holder.try_lock()
    with pytest.raises(LoginBusy, match="Another process"):
        device.log_in()
    holder.unlock()
    assert device.open_store().read() is None


def test_login_for_another_agent_than_the_named_one_is_not_saved(device: Device) -> None:
    device.approve_after(0)
    with pytest.raises(LoginDenied, match="but you requested 'wanted'"):
        device.log_in("restante-agent", name="wanted")
    assert device.server.requests[0]["agent_name"] == "wanted"
    assert device.open_store().read() is None
