"""Test a callback's timeout and the headers for its gateway."""

from __future__ import annotations

import logging
from typing import Any

import orjson
import pytest
from sqlalchemy import select

from restante.callbacks.headers import hide_values
from restante.callbacks.secrets import CallbackSecrets
from restante.models.callbacks import Callback, CallbackResponse
from restante.operations.reencrypt import ENCRYPTED_COLUMNS, reencrypt_batch
from tests.blueprints.console.support.callbacks import CallbackSetup
from tests.blueprints.support.callbacks import URL, deliver_once, http, register, registered
from tests.blueprints.support.problems import problem
from tests.support.serving import SECRET_KEY

TOKEN = "Z2F0ZXdheS9wYXNzd29yZA/+=="
HEADERS = {"Authorization": f"Basic {TOKEN}"}
LINE = f"\r\nAuthorization: Basic {TOKEN}\r\n".encode()
RESERVED = [
    *("Host", "content-length", "Transfer_Encoding", "Connection", "Content-Type", "Cookie"),
    *("X-Forwarded-Host", "Forwarded", "X-Original-URL", "X-HTTP-Method-Override", "Proxy"),
    *("webhook-id", "Signature", "Signature-Input", "Content-Digest", "Restante-Timeout"),
    *("Metadata-Flavor", "Metadata", "X-aws-ec2-metadata-token-ttl-seconds", "traceparent"),
]


def deliver(webhook: CallbackSetup) -> None:
    assert deliver_once(webhook.outside) == 1


def patch(webhook: CallbackSetup, callback_id: str, **fields: Any) -> Any:
    return webhook.agent.call("PATCH", f"A/callbacks/{callback_id}", json=fields).json


def test_every_request_has_the_header_and_nothing_else_shows_its_value(
    webhook: CallbackSetup, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    receiver, created = webhook.outside.receiver, register(webhook.agent, HEADERS)
    callback_id = created.json["callback_id"]
    assert created.json["header_names"] == ["Authorization"]
    approval_page = webhook.page(callback_id)
    assert "Headers Authorization" in approval_page
    webhook.does(callback_id, "approve")

    def echo(_body: Any) -> bytes:
        request = receiver.requests[-1].decode()
        body = orjson.dumps({"error": {"code": "Echo", "message": TOKEN, "trace": request}})
        return http(body, status=422, fields="Restante-Outcome: release\r\n")

    receiver.answering = echo
    event_id = webhook.publish()
    deliver(webhook)
    webhook.page(callback_id)
    form_key = webhook.admin.page.all("input", name="form_key")[0].attributes["value"]
    webhook.admin.post(
        f"/callbacks/{callback_id}/test", {"csrf": webhook.admin.token(), "form_key": form_key}
    )
    assert [LINE in request for request in receiver.requests] == [True] * 3

    paths = (webhook.open_latest_attempt(callback_id), f"/events/{event_id}")
    pages = [webhook.admin.get(path).text for path in paths]
    assert all("****" in page for page in pages)
    tables = Callback.metadata.sorted_tables
    rows = webhook.world.state.database.run(
        lambda s: [tuple(row) for table in tables for row in s.execute(select(table))]
    )
    logs = [vars(record) for record in caplog.records]
    responses = [created.text, webhook.agent.get("A/callbacks").text]
    assert TOKEN[:16] not in repr([approval_page, pages, rows, logs, responses])


def test_invalid_headers_are_refused_before_any_request(webhook: CallbackSetup) -> None:
    cases: list[Any] = [
        *({name: TOKEN} for name in RESERVED),
        *(
            {"X-Key": value}
            for value in (f"{TOKEN}\r\nHost: a", f"{TOKEN}\n", f" {TOKEN}", "", "é")
        ),
        *({name: "a"} for name in (f"Authorization: {TOKEN}", "Host ", "X-Key\n", ":path", "")),
        {"X-Key": TOKEN * 200},
        {"X-Key": [TOKEN]},
        {"X-Key": TOKEN, "x-key": TOKEN},
        {f"X-Key-{number}": TOKEN for number in range(6)},
    ]
    for headers in cases:
        response = register(webhook.agent, headers)
        assert problem(response) == (422, "validation-error"), headers
        assert response.json["errors"][0]["pointer"].startswith("/headers")
        assert TOKEN[:16] not in response.text
    assert webhook.outside.receiver.addresses == []
    assert webhook.agent.get("A/callbacks").json["callbacks"] == []


def test_headers_of_common_gateways_are_accepted(webhook: CallbackSetup) -> None:
    names = [
        "CF-Access-Client-Id",
        "CF-Access-Client-Secret",
        "x-api-key",
        "Authorization",
        "api_key",
    ]
    assert register(webhook.agent, dict.fromkeys(names, TOKEN)).json["header_names"] == sorted(
        names
    )


def test_only_a_new_url_drops_the_headers(webhook: CallbackSetup) -> None:
    requests = webhook.outside.receiver.requests
    callback_id = registered(webhook.agent, gateway_headers=HEADERS)
    assert patch(webhook, callback_id, url=URL, mode="notify")["header_names"] == ["Authorization"]
    assert patch(webhook, callback_id, url=f"{URL}/2")["header_names"] == []
    assert patch(webhook, callback_id, url=URL, headers=HEADERS)["header_names"] == [
        "Authorization"
    ]
    assert [LINE in request for request in requests] == [True, True, False, True]
    webhook.agent.call("DELETE", f"A/callbacks/{callback_id}")
    assert webhook.row(callback_id).headers_encrypted is None


def test_new_headers_and_timeout_apply_without_another_approval(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    assert patch(webhook, callback_id, headers=HEADERS)["timeout_seconds"] == 60
    assert patch(webhook, callback_id, timeout_seconds=600)["status"] == "active"
    for seconds in (0, 601):
        (error,) = patch(webhook, callback_id, timeout_seconds=seconds)["errors"]
        assert error["pointer"] == "/timeout_seconds"
    webhook.respond_with(200)
    webhook.publish()
    deliver(webhook)
    assert b"\r\nRestante-Timeout: 600" + LINE in webhook.outside.receiver.requests[-1]
    assert patch(webhook, callback_id, headers={})["header_names"] == []


def test_headers_survive_a_new_secret_key(webhook: CallbackSetup) -> None:
    registered(webhook.agent, gateway_headers=HEADERS)
    (target,) = (item for item in ENCRYPTED_COLUMNS if item.column is Callback.headers_encrypted)
    new_key, run = SECRET_KEY[::-1], webhook.world.state.database.run
    run(lambda s: reencrypt_batch(s, target, secret_keys=[new_key, SECRET_KEY]))
    hook = run(lambda s: s.scalars(select(Callback)).one())
    assert CallbackSecrets([new_key]).read_headers(hook) == HEADERS


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"got Basic {TOKEN}.", "got ****."),
        (TOKEN.replace("/", "\\/"), "****"),
        ("?key=Z2F0ZXdheS9wYXNzd29yZA%2F%2B%3D%3D", "?key=****"),
        ("Basic error 1", "Basic error 1"),
    ],
)
def test_repeated_values_are_hidden(text: str, expected: str) -> None:
    assert hide_values(text, HEADERS | {"X-Version": "1"}) == expected


@pytest.mark.parametrize("value", ["Bearer github_pat_8c1ba9", "correct horse battery"])
def test_partly_right_guess_looks_like_a_wrong_one(value: str) -> None:
    for guess in (value[:-1], value[:17], value[8:]):
        assert hide_values(f"No order {guess}", {"X-Key": value}) == f"No order {guess}"


def test_excerpt_omits_a_value_that_the_server_cut_off(webhook: CallbackSetup) -> None:
    value = "k3y" * 1300
    webhook.approve_new(gateway_headers={"X-Key": value})
    webhook.respond_with(400, f"Bad header {'.' * 500}{value}".encode())
    webhook.publish()
    deliver(webhook)
    text = webhook.world.state.database.run(
        lambda s: s.scalar(select(CallbackResponse.excerpt))
    ).decode()
    assert ("Bad header" in text, "k3yk3y" in text) == (True, False)
