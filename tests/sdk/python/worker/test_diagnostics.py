"""A worker sends stack traces to the server, and logs outages and restores in plain words."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

import restante_agent as sdk
from restante_agent.resources import leases
from tests.sdk.python.agents import FetcherFactory
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import problem
from tests.sdk.python.faults import unreachable
from tests.sdk.python.real_server import PROJECT, SdkServer

TIME = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ"
MESSAGES = ("short", "🎈" * 20_000, "\x01\0\ud800" * 20_000, "line\n" * 20_000)


@pytest.mark.parametrize("options", [{}, {"send_traces": False}])
def test_traces_fit_and_are_sent_unless_turned_off(
    real_server: SdkServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any]
) -> None:
    def read_invoice(delivery: sdk.Delivery) -> None:
        raise ValueError(MESSAGES[delivery.event.payload["n"]])

    def record(*arguments: Any) -> object:
        operation, fields = encode(*arguments)
        sent.append(fields)
        return operation, fields

    sent: list[dict[str, Any]] = []
    encode = leases.encode_settlement
    monkeypatch.setattr(leases, "encode_settlement", record)
    account = real_server.agent()
    once: dict[str, Any] = {
        "recipients": [account.client_id],
        "project": PROJECT,
        "max_attempts": 1,
    }
    with account.client() as client:
        for number in range(len(MESSAGES)):
            client.publish(sdk.Publication(payload={"type": "t", "n": number}, **once))
        agent = sdk.Agent(client, read_invoice, state_dir=tmp_path, concurrency=4, **options)
        assert agent.run(until_empty=True).failed == len(MESSAGES)
    errors = [fields["error"] for fields in sent if "error" in fields]
    assert {error["code"] for error in errors} == {"ValueError"}
    assert {"in read_invoice" in error.get("trace", "") for error in errors} == {not options}


def test_outage_is_logged_once_and_so_is_its_end(
    make_fetcher: FetcherFactory, inbox: FakeInbox, caplog: pytest.LogCaptureFixture
) -> None:
    run, respond = make_fetcher(), inbox.before
    for inbox.before in (unreachable, lambda *_: problem(503, "overloaded"), respond):
        run.once()
        run.once()
    lost, back = [record.message for record in caplog.records if record.levelname == "WARNING"]
    assert re.match(f"The server became unavailable at {TIME}.*no answer", lost)
    assert re.fullmatch(rf"The server is available again at {TIME}, after \d+ s.", back)


def test_restore_is_logged_in_plain_words(
    make_fetcher: FetcherFactory, inbox: FakeInbox, caplog: pytest.LogCaptureFixture
) -> None:
    run = make_fetcher()
    run.once()
    inbox.before = lambda _, path, __: (
        problem(410, "cursor-gone", reason="epoch", head=0, oldest_cursor=0, epoch="new")
        if path.endswith("/claim")
        else None
    )
    run.once()
    assert "The server was restored from a backup" in caplog.text
    assert "None" not in caplog.text
