"""What the relay sends, which rows it poisons, and which failures it waits out."""

from __future__ import annotations

import json
import sqlite3
from contextlib import closing
from typing import Any

import httpx2
import pytest

from restante_agent.errors import ConfigurationError, RestanteError
from restante_agent.outbox import poison, queues, relay
from tests.sdk.python.outbox.relaying import (
    InterceptingTransport,
    Outbox,
    Recipient,
    RelayFactory,
    build_problem,
    drain,
    is_publish,
)
from tests.sdk.python.real_server import SdkServer

pytestmark = pytest.mark.all_databases


def test_publication_bytes_and_keys_reach_the_server_unchanged(
    outbox: Outbox, recipient: Recipient, network: InterceptingTransport, make_relay: RelayFactory
) -> None:
    start = '{"z": 1.0,\n "a": 123456789012345678901234567890, "z": "😀\\u00e9\\u0000", "fill": "'
    payload = start + "x" * (256 * 1024 - len(start.encode()) - 2) + '"}'
    members = (
        f' "payload" : {payload}, "type":"t", "project":"demo","recipients":["{recipient.name}"]}}'
    )
    keys = ["a", "A", "a ", 'é"\\😀']
    outbox.add(**dict.fromkeys(keys, "\n{" + members))

    drain(make_relay(outbox))

    assert recipient.read_raw().count(payload.encode()) == 4
    assert b"".join(network.bodies).count(members.encode()) == 4
    first, second = map(json.loads, network.bodies)  # Four payloads exceed the batch's size.
    assert [event["idempotency_key"] for event in (*first["events"], second)] == keys
    assert outbox.list_unsent() == []


def test_row_key_replaces_the_key_in_the_publication(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
) -> None:
    text = json.dumps(recipient.message({"idempotency_key": "inner"}, idempotency_key="own"))
    escaped = text.replace('"idempotency_key": "own"', '"idempotency\\u005fkey" :\tnull')
    sqlite_outbox.add(a=text, b=text, c=escaped)

    drain(make_relay(sqlite_outbox))

    assert recipient.read_labels() == [{"idempotency_key": "inner"}] * 3
    assert text.replace('"own"', '"a"').encode() in network.bodies[0]
    assert [e["idempotency_key"] for e in json.loads(network.bodies[0])["events"]] == list("abc")


def test_invalid_rows_are_poisoned_and_block_nothing(
    outbox: Outbox, recipient: Recipient, make_relay: RelayFactory
) -> None:
    good = json.dumps(recipient.message("smuggled", ordering_key="k"))
    bad: dict[str, tuple[Any, int]] = {
        "empty": ("", 400),
        "text": ("not json", 400),
        "array": (f"[{good}]", 400),
        "two objects": (f"{good},{good}", 400),
        "breakout": (f'{good}],"events":[{good}', 400),
        "unclosed": (good[:-1], 400),
        "deep": ("[" * 100_000, 400),
        "nan": (good.replace('"smuggled"', "NaN"), 400),
        "long number": (good.replace('"smuggled"', "9" * 5000), 400),
        "surrogate": (good.replace('"k"', '"\\ud800"'), 400),
        "duplicate": ('{"project":"demo",' + good[1:], 400),
        "two keys": ('{"idempotency_key":"x","idempotency_key":"y",' + good[1:], 400),
        "events": (f'{{"events":[{good}]}}', 422),
        "no fields": ("{ }", 422),
        "wrong types": (recipient.message(0, recipients=7, ordering_key=[]), 422),
        "control": (recipient.message(0, **{"unknown\x00": 1}), 422),
        "recipient": (recipient.message(0, recipients=["nobody"]), 422),
        "project": (recipient.message(0, project="nowhere"), 422),
        "too large": (recipient.message("x" * 300_000), 413),
    }
    rows: dict[str, Any] = {}
    for key, (publication, _) in bad.items():
        rows |= {key: publication, f"after {key}": recipient.message(key, ordering_key="k")}
    outbox.add(**rows)

    drain(make_relay(outbox))

    assert outbox.list_failed() == {key: status for key, (_, status) in bad.items()}
    assert recipient.read_labels() == list(bad)
    assert outbox.list_keys() == [f"after {key}" for key in bad]


def test_sqlite_blobs_are_sent_and_invalid_utf8_is_poisoned(
    sqlite_outbox: Outbox, recipient: Recipient, make_relay: RelayFactory
) -> None:
    good = json.dumps(recipient.message("blob")).encode()
    with closing(sqlite3.connect(sqlite_outbox.url.removeprefix("sqlite:///"))) as connection:
        insert = "INSERT INTO restante_outbox (idempotency_key, publication) VALUES "
        connection.execute(insert + "('invalid', CAST(? AS TEXT))", [b'{"a":"\xff"}'])
        connection.execute(insert + "(?, ?)", [b"blob", good])
        connection.commit()

    drain(make_relay(sqlite_outbox))

    assert sqlite_outbox.list_failed() == {"invalid": 400}
    assert recipient.read_labels() == ["blob"]


@pytest.mark.slow
def test_row_beyond_the_body_limit_is_poisoned(
    sqlite_outbox: Outbox, recipient: Recipient, make_relay: RelayFactory
) -> None:
    sqlite_outbox.add(huge=recipient.message("x" * 12_000_000), next=recipient.message("next"))

    drain(make_relay(sqlite_outbox))

    assert sqlite_outbox.list_failed() == {"huge": 413}
    assert recipient.read_labels() == ["next"]


def test_one_bad_row_is_isolated_in_few_requests(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
) -> None:
    rows = {f"k{n}": recipient.message(n) for n in range(128)}
    rows["k77"]["recipients"] = ["nobody"]
    sqlite_outbox.add(**rows)

    drain(make_relay(sqlite_outbox))

    assert recipient.read_labels() == [n for n in range(128) if n != 77]
    assert len(network.bodies) <= 1 + 2 * 7


def test_batch_is_split_before_it_exceeds_the_event_limit(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
) -> None:
    message = recipient.message(0, recipients=[f"agent{n}" for n in range(501)])
    sqlite_outbox.add(a=message, b=message)

    drain(make_relay(sqlite_outbox))

    assert [json.loads(body)["idempotency_key"] for body in network.bodies] == ["a", "b"]


@pytest.mark.parametrize("is_proxy", [True, False])
def test_413_for_a_whole_batch_poisons_nothing(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
    *,
    is_proxy: bool,
) -> None:
    answer = (
        httpx2.Response(413, html="no") if is_proxy else build_problem(413, "payload-too-large")
    )
    network.hook = lambda request: answer if len(request.content) > 500 else None
    sqlite_outbox.add(**{f"k{n}": recipient.message(n) for n in range(10)})

    drain(make_relay(sqlite_outbox))

    assert recipient.read_labels() == list(range(10))
    assert sqlite_outbox.list_failed() == {}


PUBLISH, TOKEN = "/api/v1/events", "/oauth/token"
JSON_HEADERS = {"content-type": "application/json"}
OUTAGES = [
    (PUBLISH, httpx2.Response(403, html="<h1>Forbidden</h1>")),
    (PUBLISH, httpx2.Response(413, html="<h1>Too large</h1>")),
    (PUBLISH, httpx2.Response(403, json={"message": "Forbidden"})),
    (PUBLISH, httpx2.Response(422, json={"type": "about:blank", "status": 422})),
    (PUBLISH, httpx2.Response(200, html="<h1>Sign in to the Wi-Fi</h1>")),
    (PUBLISH, httpx2.Response(200, json={"events": [{"event_id": "evt_1"}]})),
    (PUBLISH, httpx2.Response(201, json={"ok": True})),
    (PUBLISH, httpx2.Response(201, json={"events": []})),
    (PUBLISH, httpx2.Response(302, headers={"location": "/login"})),
    (PUBLISH, httpx2.Response(502, html="Bad gateway")),
    (PUBLISH, httpx2.Response(400, text="[" * 100_000, headers=JSON_HEADERS)),
    (PUBLISH, build_problem(401, "signature-not-yet-valid")),
    (PUBLISH, build_problem(401, "unauthenticated")),
    (PUBLISH, build_problem(400, "ambiguous-credentials")),
    (PUBLISH, build_problem(400, "digest-mismatch")),
    (PUBLISH, build_problem(403, "token-too-old")),
    (PUBLISH, build_problem(413, "payload-too-large")),
    (PUBLISH, build_problem(404, "not-found")),
    (PUBLISH, build_problem(429, "rate-limited")),
    (PUBLISH, build_problem(429, "inbox-full", recipients=[], tenant_max_pending=5)),
    (PUBLISH, build_problem(503, "outcome-unknown")),
    (TOKEN, httpx2.Response(400, json={"error": "invalid_scope"})),
    (TOKEN, httpx2.Response(401, json={"error": "invalid_client"})),
    (TOKEN, build_problem(413, "payload-too-large", instance=TOKEN)),
]


def test_failures_that_are_not_about_the_row_leave_it_unsent(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
) -> None:
    sqlite_outbox.add(a=recipient.message("a"))

    for path, answer in OUTAGES:
        network.hook = lambda request: answer if request.url.path == path else None  # noqa: B023
        with pytest.raises(RestanteError):
            make_relay(sqlite_outbox).run_once()
        assert sqlite_outbox.list_unsent() == ["a"], answer.content

    network.hook = lambda _: None
    drain(make_relay(sqlite_outbox))  # No failed relay has kept its lease.
    assert recipient.read_labels() == ["a"]


def test_relay_without_the_publish_scope_waits_for_it(
    sqlite_outbox: Outbox, recipient: Recipient, real_server: SdkServer, make_relay: RelayFactory
) -> None:
    sqlite_outbox.add(**{f"row{n}": recipient.message(n) for n in range(20)})
    sqlite_outbox.add(other=recipient.message("other", project="other"))
    agent = real_server.agent("read")
    for account in (real_server.service("tenant:agents:write"), agent):
        worker = make_relay(sqlite_outbox, account=account)
        with pytest.raises(RestanteError, match="restante service grant"):
            worker.run_once()
        assert sqlite_outbox.list_failed() == {}

    real_server.administer("PUT", f"agents/{agent.client_id}/grants", grants=["agent:demo:publish"])
    drain(worker)
    assert recipient.read_labels() == list(range(20))
    assert sqlite_outbox.list_failed() == {"other": 403}


def test_refusal_that_only_the_row_gets_poisons_the_row(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
) -> None:
    refusals = {
        "unreadable": build_problem(400, "bad-request"),
        "digest": build_problem(400, "digest-mismatch"),
        "credentials": build_problem(400, "ambiguous-credentials"),
        "rewritten": build_problem(422, "validation-error", instance="urn:request:1"),
    }
    worker = make_relay(sqlite_outbox)

    for key, answer in refusals.items():
        network.hook = lambda request: answer if b"label" in request.content else None  # noqa: B023
        sqlite_outbox.add(**{key: recipient.message(key)})
        drain(worker)

    assert sqlite_outbox.list_failed() == {key: r.status_code for key, r in refusals.items()}


@pytest.mark.parametrize("slug", ["bad-request", "digest-mismatch"])
def test_request_that_is_damaged_once_is_sent_again(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
    slug: str,
) -> None:
    network.on_next_publish(lambda _: build_problem(400, slug))
    sqlite_outbox.add(a=recipient.message("a"))

    drain(make_relay(sqlite_outbox))

    assert recipient.read_labels() == ["a"]


def test_relay_waits_out_a_lost_response_and_a_database_failure(
    outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def lose_response(request: httpx2.Request) -> None:
        network.direct.handle_request(request).read()
        network.on_next_publish(lambda _: outbox.execute(rename.format("sent_at", "hidden")))
        raise httpx2.ReadError("reset")

    def repair(_: object, seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 2:
            outbox.execute(rename.format("hidden", "sent_at"))
            outbox.expire_leases()
        assert len(pauses) <= 2

    rename = "ALTER TABLE restante_outbox RENAME COLUMN {} TO {}"
    pauses: list[float] = []
    monkeypatch.setattr(relay, "MAX_BACKOFF_SECONDS", 5.0)
    monkeypatch.setattr(relay.Relay, "_sleep", repair)
    network.on_next_publish(lose_response)
    outbox.add(a=recipient.message("a"), b=recipient.message("b"))

    make_relay(outbox).run(until_empty=True)

    assert recipient.read_labels() == ["a", "b"]
    assert pauses == [0.25, 0.5]
    assert "Retrying from row 'a' in 0.25 s. No response from" in caplog.text
    assert f"The database {outbox.engine.name}:" in caplog.text


def test_relay_honours_retry_after(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pauses: list[float] = []
    monkeypatch.setattr(relay.Relay, "_sleep", lambda _, seconds: pauses.append(seconds))
    network.on_next_publish(lambda _: httpx2.Response(429, headers={"retry-after": "17"}))
    sqlite_outbox.add(a=recipient.message("a"))

    make_relay(sqlite_outbox).run(until_empty=True)

    assert pauses == [17]


def test_replay_keeps_the_key_and_the_poison_rows(
    outbox: Outbox,
    real_server: SdkServer,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
) -> None:
    late = f"{recipient.name}-2"
    message = recipient.message("a", recipients=[late])
    outbox.add(a=message, A=message)
    worker = make_relay(outbox)
    drain(worker)

    assert list(poison.replay(outbox.database, ["a"])) == [("a", True)]
    assert outbox.list_failed() == {"A": 422}
    drain(worker)
    assert outbox.list_failed() == {"A": 422, "a": 422}

    real_server.named_agent(late)
    with pytest.raises(ConfigurationError, match="'typo'"):
        list(poison.replay(outbox.database, ["a", "typo"]))
    assert list(poison.replay(outbox.database)) == [("A", True), ("a", True)]
    assert list(poison.replay(outbox.database, ["a"])) == []
    drain(worker)

    assert json.loads(network.bodies[-1])["events"] == [
        {**message, "idempotency_key": key} for key in "Aa"
    ]
    assert outbox.fetch_status() == (0, 0, 0, 0)
    history = poison.list_poison(outbox.database, include_resolved=True)
    assert [row.idempotency_key for row in history if row.replayed_at] == ["a", "A", "a"]
    assert "recipient-refused" in history[0].error


def test_replay_leaves_a_corrected_row_with_the_same_key(
    outbox: Outbox, recipient: Recipient, make_relay: RelayFactory
) -> None:
    outbox.add(a="not json")
    drain(make_relay(outbox))
    outbox.add(a=recipient.message("corrected"))

    assert list(poison.replay(outbox.database)) == [("a", False)]
    drain(make_relay(outbox))

    assert recipient.read_labels() == ["corrected"]
    assert outbox.list_failed() == {}


def test_replay_queues_the_latest_of_two_poison_rows_with_one_key(
    outbox: Outbox, real_server: SdkServer, recipient: Recipient, make_relay: RelayFactory
) -> None:
    late, worker = f"{recipient.name}-2", make_relay(outbox)
    for publication in ("not json", recipient.message("corrected", reply_to=late)):
        outbox.add(a=publication)
        drain(worker)
    real_server.named_agent(late)

    assert list(poison.replay(outbox.database)) == [("a", True), ("a", False)]
    drain(worker)

    assert recipient.read_labels() == ["corrected"]
    assert outbox.list_failed() == {}


def test_only_rows_sent_before_the_retention_are_pruned(
    outbox: Outbox, recipient: Recipient, make_relay: RelayFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    outbox.add(**{key: recipient.message(key) for key in "abcd"}, bad="not json")
    drain(make_relay(outbox))
    outbox.execute("UPDATE restante_outbox SET created_at = '2001-01-01 00:00:00'")
    outbox.execute("UPDATE restante_outbox SET sent_at = created_at WHERE idempotency_key <> 'd'")
    for module in (queues, relay):
        monkeypatch.setattr(module, "MAX_IDS", 2)

    make_relay(outbox).run(until_empty=True)

    assert outbox.list_keys() == ["d"]
    assert outbox.list_failed() == {"bad": 400}


def test_server_recognises_the_key_of_a_pruned_row(
    sqlite_outbox: Outbox, recipient: Recipient, make_relay: RelayFactory
) -> None:
    sqlite_outbox.add(a=recipient.message("a"), b=recipient.message("b"))
    drain(make_relay(sqlite_outbox, retention_seconds=0))
    sqlite_outbox.add(a=recipient.message("a"), b=recipient.message(2), c=recipient.message("c"))

    drain(make_relay(sqlite_outbox))

    assert recipient.read_labels() == ["a", "b", "c"]
    assert sqlite_outbox.list_failed() == {"b": 422}


def test_status_reports_the_age_of_the_oldest_unsent_row(outbox: Outbox) -> None:
    outbox.add(old="{}", new="{}")
    earlier = outbox.database.dialect.later
    outbox.database.execute(
        f"UPDATE restante_outbox SET created_at = {earlier} WHERE idempotency_key = 'old'",
        seconds=-86400.0,
    )

    status = outbox.fetch_status()

    assert status.unsent == 2
    assert round(status.oldest_unsent_seconds / 3600) == 24


def test_stop_ends_the_relay_after_the_current_request(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
) -> None:
    worker = make_relay(sqlite_outbox)
    sqlite_outbox.add(a=recipient.message("a"), b=recipient.message("b", project="nowhere"))
    network.hook = lambda request: worker.stop() if is_publish(request) else None

    worker.run()

    assert len(network.bodies) == 1
    drain(make_relay(sqlite_outbox))  # The stopped relay has released its lease.
    assert recipient.read_labels() == ["a"]
