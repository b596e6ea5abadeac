"""`Client()` finds its credentials, and takes `timeout`, `max_retries` and `http_client`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import httpx2
import pytest

from restante_agent import Client, ConfigurationError, Unreachable
from restante_agent.auth.store import SavedLogin, StoredTokens
from restante_agent.errors import IntermediaryError
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import AGENT, BASE, SECRET
from tests.sdk.python.fake_server import transport_for


@pytest.fixture(autouse=True)
def credentials(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("RESTANTE_URL", BASE)
    monkeypatch.setenv("RESTANTE_CLIENT_ID", AGENT)
    monkeypatch.setenv("RESTANTE_CLIENT_SECRET", SECRET)
    monkeypatch.setenv("RESTANTE_STATE_DIR", str(tmp_path))


def test_own_http_client_is_used_without_its_auth_and_stays_open(inbox: FakeInbox) -> None:
    http = httpx2.Client(transport=transport_for(inbox), auth=("other", "password"))
    with Client(http_client=http) as client:
        assert client.inbox.stats().pending == 0
    assert not http.is_closed


def test_own_http_client_follows_no_redirect() -> None:
    transport = httpx2.MockTransport(lambda _: httpx2.Response(307, headers={"location": "/next"}))
    with pytest.raises(IntermediaryError, match="307"):
        Client(http_client=httpx2.Client(transport=transport, follow_redirects=True)).claim()


def test_timeout_and_max_retries_apply_to_the_resources_of_each_copy() -> None:
    timeouts = []

    def refuse(request: httpx2.Request) -> httpx2.Response:
        timeouts.append(request.extensions["timeout"]["read"])
        raise httpx2.ConnectError("refused")

    http = httpx2.Client(transport=httpx2.MockTransport(refuse))
    client = Client(timeout=3, max_retries=2, http_client=http, _sleep=lambda _: None)
    with pytest.raises(Unreachable):
        client.inbox.stats()
    with pytest.raises(Unreachable):
        client.with_options(timeout=7, max_retries=0).inbox.stats()
    assert timeouts == [3, 3, 3, 7]


def test_another_client_uses_its_login_instead_of_the_secret() -> None:
    login = SavedLogin(BASE, "agt_2", agent_name="reviewer")
    login.begin(StoredTokens("refresh", "agt_2"), use_keychain=False)
    assert Client(client_id="reviewer").agent_id == "agt_2"
    with pytest.raises(ConfigurationError, match=r"No credentials .* at https://other"):
        Client("https://other.example", "reviewer").claim()
    with pytest.raises(ConfigurationError, match="its own scopes"):
        Client(client_id="reviewer", scope="granted")


@pytest.mark.parametrize(
    "options",
    [
        {"timeout": 0},
        {"timeout": httpx2.Timeout(5)},
        {"max_retries": -1},
        {"client_secret": "two\nlines"},
        {"http_client": object()},
        {"proxy": "", "http_client": object()},
    ],
)
def test_invalid_option_is_named(options: dict[str, Any]) -> None:
    with pytest.raises(ConfigurationError, match=next(iter(options))):
        Client(**options)
