"""The SDK's objects need no secret or file until they are used, and then say what is missing."""

from __future__ import annotations

import json
from pathlib import Path
from unittest.mock import patch

import pytest

from restante_agent import Agent, AsyncClient, Client, ConfigurationError
from restante_agent.callbacks import Receiver
from tests.sdk.python.callbacks.requests import URL, make_receiver, sign
from tests.sdk.python.fake_responses import AGENT, SECRET

CHALLENGE = b'{"type": "callback_challenge", "challenge": "abc"}'
UNWRITABLE = Path("/dev/null/state")


def test_receiver_answers_503_until_its_secret_is_set(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.delenv("RESTANTE_CALLBACK_SECRET", raising=False)
    receiver = Receiver(print)
    assert receiver.respond("POST", URL, {}, CHALLENGE)[1] == 503
    assert "Set RESTANTE_CALLBACK_SECRET" in caplog.text
    monkeypatch.setenv("RESTANTE_CALLBACK_SECRET", "s" * 32)
    assert receiver.respond("POST", URL, {}, CHALLENGE)[1] == 200


def test_receiver_accepts_the_body_as_text() -> None:
    body, headers = sign()
    assert make_receiver(lambda _: 1).respond("POST", URL, headers, body.decode())[1] == 200


@pytest.mark.parametrize("is_parsed", [True, False])
def test_receiver_explains_a_body_that_was_parsed_or_consumed(
    caplog: pytest.LogCaptureFixture, *, is_parsed: bool
) -> None:
    body, headers = sign()
    headers["Content-Length"] = str(len(body))
    given = json.loads(body) if is_parsed else b""
    assert make_receiver(print).respond("POST", URL, headers, given)[1] == 503
    assert "request.get_data()" in caplog.text


@pytest.mark.parametrize(("secret", "problem"), [("", "client_secret"), (SECRET, "The CA file")])
def test_first_call_reports_a_missing_secret_or_file(secret: str, problem: str) -> None:
    client = Client("https://inbox.example.com", AGENT, secret, ca_file=UNWRITABLE)
    with pytest.raises(ConfigurationError, match=problem):
        client.inbox.stats()


def test_user_without_a_home_can_create_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("HOME", "XDG_STATE_HOME", "RESTANTE_STATE_DIR", "RESTANTE_CLIENT_SECRET"):
        monkeypatch.delenv(name, raising=False)
    with patch("pwd.getpwuid", side_effect=KeyError):
        Agent(Client(), print)
        AsyncClient()


def test_state_directory_that_the_user_named_must_be_writable(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(ConfigurationError, match="cannot be used"):
        Agent(client, print, state_dir=UNWRITABLE).run(until_empty=True)
    monkeypatch.setenv("RESTANTE_STATE_DIR", str(UNWRITABLE))
    with pytest.raises(ConfigurationError, match="cannot be used"):
        Agent(client, print).run(until_empty=True)
