"""Refreshing the tokens of a login that several clients share."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import anyio
import httpx2
import pytest
from click.testing import CliRunner

from restante_agent import AsyncClient, Client, ConfigurationError, Unreachable
from restante_agent.auth.login import LOCK_TIMEOUT_SECONDS, LoginCredentials
from restante_agent.auth.tokens import ClientCredentials
from restante_agent.cli.main import main
from restante_agent.errors import InvalidClient, LoginBusy, LoginExpired, OAuthError, ServerError
from tests.sdk.python.auth.fake_oauth_server import (
    ECHO_TOKEN,
    SharedLogin,
    oauth_error,
    reset_connection,
)
from tests.sdk.python.fake_responses import AGENT, BASE
from tests.support.clock import FakeClock

pytestmark = pytest.mark.quick


@pytest.fixture
def shared(clock: FakeClock, tmp_path: Path) -> SharedLogin:
    return SharedLogin(clock, tmp_path)


def test_clients_share_a_token_and_refresh_it_once_before_expiry(shared: SharedLogin) -> None:
    first, second = shared.client(), shared.client()
    token = first.perform(ECHO_TOKEN)
    assert second.perform(ECHO_TOKEN) == first.perform(ECHO_TOKEN) == token
    assert shared.refreshes == 1
    assert first.agent_id == AGENT
    shared.clock.now += 539
    assert first.perform(ECHO_TOKEN) == token
    shared.clock.now += 1
    next_token = second.perform(ECHO_TOKEN)
    assert next_token != token
    assert first.perform(ECHO_TOKEN) == next_token
    assert shared.client().perform(ECHO_TOKEN) == next_token
    assert shared.refreshes == 2
    assert "scope" not in shared.server.requests[0]


def test_clock_set_back_does_not_extend_a_token(shared: SharedLogin) -> None:
    shared.client().perform(ECHO_TOKEN)
    shared.clock.now -= 7200
    late = shared.client()
    late.perform(ECHO_TOKEN)
    assert shared.refreshes == 2
    shared.clock.now += 541
    late.perform(ECHO_TOKEN)
    assert shared.refreshes == 3


def test_rejected_token_is_not_reused_from_the_store(
    shared: SharedLogin,
) -> None:
    client, other = shared.client(), shared.client()
    stale = client.perform(ECHO_TOKEN)
    answer = shared.server.answer

    def refuse(request: httpx2.Request) -> httpx2.Response:
        if request.headers.get("authorization") == f"Bearer {stale}":
            return httpx2.Response(401, json={"type": "/problems/unauthenticated", "status": 401})
        return answer(request)

    client, other = (
        shared.client(http_client=httpx2.Client(transport=httpx2.MockTransport(refuse)))
        for _ in range(2)
    )
    assert client.perform(ECHO_TOKEN) == other.perform(ECHO_TOKEN) != stale
    assert shared.refreshes == 2


def test_another_process_repeats_a_lost_refresh_a_night_later(shared: SharedLogin) -> None:
    shared.server.next_faults = [reset_connection]
    with pytest.raises(Unreachable):
        shared.client(max_retries=0).perform(ECHO_TOKEN)
    shared.clock.now += 8 * 3600
    assert shared.client().perform(ECHO_TOKEN)
    assert (shared.tokens.refresh_token, shared.tokens.retry_key) == ("rstr_2", "")


def refuse_connection(request: httpx2.Request) -> httpx2.Response:
    raise httpx2.ConnectError("offline", request=request)


@pytest.mark.parametrize("fail", [refuse_connection, oauth_error(401, "invalid_client")])
@pytest.mark.parametrize("was_response_lost", [False, True])
def test_retry_key_stays_only_if_a_refresh_may_have_happened(
    shared: SharedLogin,
    fail: Callable[[httpx2.Request], httpx2.Response],
    *,
    was_response_lost: bool,
) -> None:
    if was_response_lost:
        shared.server.next_faults = [reset_connection]
        with pytest.raises(Unreachable):
            shared.client(max_retries=0).perform(ECHO_TOKEN)
    with pytest.raises((Unreachable, InvalidClient)):
        shared.client(http_client=httpx2.Client(transport=httpx2.MockTransport(fail))).perform(
            ECHO_TOKEN
        )
    assert bool(shared.tokens.retry_key) == was_response_lost
    assert shared.client().perform(ECHO_TOKEN)


def test_copy_of_a_login_ends_it(shared: SharedLogin) -> None:
    shared.client().perform(ECHO_TOKEN)
    copy = shared.tokens
    shared.clock.now += 600
    shared.client().perform(ECHO_TOKEN)
    shared.open_store().write(copy)
    with pytest.raises(LoginExpired):
        shared.client().perform(ECHO_TOKEN)


def test_sleep_does_not_end_the_wait_for_the_lock(shared: SharedLogin) -> None:
    holder, start = shared.open_store(), shared.clock.now
    assert holder.try_lock()

    def sleep(_: float) -> None:
        if shared.clock.now > start:
            holder.unlock()
        shared.clock.now += 8 * 3600

    assert shared.client(_sleep=sleep).perform(ECHO_TOKEN)


def test_lock_is_released_during_backoff(shared: SharedLogin) -> None:
    shared.server.next_faults = [
        oauth_error(429, "temporarily_unavailable", **{"retry-after": "20"})
    ]
    store = shared.open_store()
    free: list[bool] = []

    def sleep(seconds: float) -> None:
        free.append(store.try_lock())
        store.unlock()
        shared.clock.slept.append(seconds)

    shared.client(_sleep=sleep).perform(ECHO_TOKEN)
    assert free == [True]
    assert shared.clock.slept[0] >= 20


@pytest.mark.parametrize(
    ("reply", "error"),
    [
        (oauth_error(401, "invalid_client"), InvalidClient),
        (oauth_error(400, "invalid_request"), OAuthError),
        (oauth_error(500, "server_error"), ServerError),
        (reset_connection, Unreachable),
    ],
)
def test_errors_other_than_invalid_grant_keep_the_login(
    shared: SharedLogin,
    reply: Callable[[httpx2.Request], httpx2.Response],
    error: type[Exception],
) -> None:
    shared.server.next_faults = [reply] * 3
    with pytest.raises(error):
        shared.client(max_retries=0).perform(ECHO_TOKEN)
    assert shared.tokens.refresh_token == "rstr_1"


def test_invalid_grant_deletes_the_login(shared: SharedLogin) -> None:
    client, other = shared.client(), shared.client()
    client.perform(ECHO_TOKEN)
    shared.server.valid.clear()
    shared.clock.now += 600
    with pytest.raises(
        LoginExpired, match=f"login of {AGENT} at {BASE} is no longer valid.* Log in"
    ):
        client.perform(ECHO_TOKEN)
    assert shared.open_store().read() is None
    before = shared.refreshes
    with pytest.raises(LoginExpired):
        other.perform(ECHO_TOKEN)
    assert shared.refreshes == before  # A deleted login causes no request.
    shared.log_in()
    assert client.perform(ECHO_TOKEN) == other.perform(ECHO_TOKEN)


@pytest.mark.parametrize("log_in_again", [False, True])
def test_later_commands_report_an_ended_login(shared: SharedLogin, *, log_in_again: bool) -> None:
    shared.server.valid.clear()
    with pytest.raises(LoginExpired):
        shared.client().perform(ECHO_TOKEN)
    runner = CliRunner(env={"RESTANTE_STATE_DIR": str(shared.directory)})
    result = runner.invoke(main, ["stats"])
    assert result.exit_code == 5
    assert "has expired or was revoked" in result.stderr
    assert f"login --url {BASE} --agent {AGENT} --state-dir" in result.stderr
    assert "No credentials" in runner.invoke(main, ["stats", "--agent", "other"]).stderr
    assert runner.invoke(main, ["whoami"]).exit_code == 5
    if log_in_again:
        shared.log_in()
    assert runner.invoke(main, ["whoami" if log_in_again else "logout"]).exit_code == 0
    assert not list(shared.directory.glob("*/login-ended.json"))


def test_invalid_grant_keeps_a_login_made_in_the_meantime(shared: SharedLogin) -> None:
    answer = shared.server.answer
    shared.server.valid.clear()

    def late(request: httpx2.Request) -> httpx2.Response:
        reply = answer(request)
        if shared.refreshes == 1 and request.url.path == "/oauth/token":
            shared.log_in()
        return reply

    assert shared.client(http_client=httpx2.Client(transport=httpx2.MockTransport(late))).perform(
        ECHO_TOKEN
    )
    assert [form["refresh_token"] for form in shared.server.requests] == ["rstr_1", "rstr_2"]
    assert shared.tokens.refresh_token == "rstr_3"


def test_no_refresh_is_sent_if_the_store_is_unwritable(
    shared: SharedLogin, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = shared.client()

    def raise_disk_full(_: int) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr("os.fsync", raise_disk_full)
        with pytest.raises(ConfigurationError, match="No space left"):
            client.perform(ECHO_TOKEN)
    assert not shared.refreshes
    assert client.perform(ECHO_TOKEN)


def test_refresh_raises_login_busy_while_the_store_is_locked(shared: SharedLogin) -> None:
    client, holder = shared.client(), shared.open_store()
    assert holder.try_lock()
    with pytest.raises(LoginBusy, match="holds the lock"):
        client.perform(ECHO_TOKEN)
    assert LOCK_TIMEOUT_SECONDS <= sum(shared.clock.slept) < LOCK_TIMEOUT_SECONDS + 1
    holder.unlock()
    assert client.perform(ECHO_TOKEN)


def test_token_that_an_older_sdk_saved_without_a_key_is_replaced(shared: SharedLogin) -> None:
    shared.client().perform(ECHO_TOKEN)
    store = shared.open_store()
    stored = store.read()
    assert stored is not None
    store.write(replace(stored, signing_key_id="", signing_key=""))
    shared.client().perform(ECHO_TOKEN)
    assert shared.refreshes == 2


def test_errors_and_logs_contain_no_tokens(
    shared: SharedLogin, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    shared.server.next_faults = [reset_connection]
    client = shared.client(max_retries=0)
    with pytest.raises(Unreachable) as lost:
        client.perform(ECHO_TOKEN)
    token = client.perform(ECHO_TOKEN)
    shared.server.valid.clear()
    shared.clock.now += 600
    with pytest.raises(LoginExpired) as ended:
        client.perform(ECHO_TOKEN)
    for secret in ("rstr_", token):
        for text in (caplog.text, repr(lost.value), str(ended.value), repr(client.session)):
            assert secret not in text


def test_client_prefers_a_secret_to_a_login(
    shared: SharedLogin, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("URL", "CLIENT_ID", "CLIENT_SECRET"):
        monkeypatch.delenv(f"RESTANTE_{name}", raising=False)
    monkeypatch.setenv("RESTANTE_STATE_DIR", str(shared.directory))
    for client_class in (Client, AsyncClient):
        client = client_class()
        assert (client.agent_id, client.session.base_url) == (AGENT, BASE)
        assert isinstance(client.session.credentials, LoginCredentials)
    monkeypatch.setenv("RESTANTE_CLIENT_ID", "agt_other")
    with pytest.raises(ConfigurationError, match="No credentials were found for agt_other"):
        Client().claim()
    monkeypatch.setenv("RESTANTE_CLIENT_SECRET", "s")
    with pytest.raises(ConfigurationError, match="set RESTANTE_URL"):
        Client()
    monkeypatch.setenv("RESTANTE_URL", BASE)
    assert isinstance(Client().session.credentials, ClientCredentials)


def test_async_client_shares_the_login(shared: SharedLogin) -> None:
    token = shared.client().perform(ECHO_TOKEN)
    seen: list[str] = []

    async def main() -> None:
        options = shared.options(
            http_client=httpx2.AsyncClient(transport=shared.server.transport())
        )
        async with AsyncClient(BASE, **options) as client:
            seen.append(await client.perform(ECHO_TOKEN))
            shared.clock.now += 541
            seen.append(await client.perform(ECHO_TOKEN))

    anyio.run(main)
    assert seen[0] == token != seen[1]
    assert shared.client().perform(ECHO_TOKEN) == seen[1]


def test_cancelled_refresh_keeps_the_login(shared: SharedLogin) -> None:
    scopes: list[anyio.CancelScope] = []

    async def slow(request: httpx2.Request) -> httpx2.Response:
        response = shared.server.answer(request)
        scopes[0].cancel()
        await anyio.lowlevel.checkpoint()
        return response

    async def main() -> None:
        options = shared.options(
            http_client=httpx2.AsyncClient(transport=httpx2.MockTransport(slow))
        )
        async with AsyncClient(BASE, **options) as client:
            with anyio.CancelScope() as scope:
                scopes.append(scope)
                await client.perform(ECHO_TOKEN)

    anyio.run(main)
    assert scopes[0].cancelled_caught
    assert shared.client().perform(ECHO_TOKEN)
    assert shared.tokens.refresh_token == "rstr_2"
