"""Results and progress of both SDKs against a real server: stored, or the event is rejected."""

from __future__ import annotations

import json
import re
import shlex
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import date
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import anyio
import pytest
from pydantic import BaseModel

import restante_agent as sdk
from restante.inbox.events.runs import load_runs
from restante_agent import _json
from restante_agent._json import MAX_DEPTH
from restante_agent.resources import Calls
from restante_agent.worker import journal
from restante_agent.worker.journal import Journal
from restante_agent.worker.loop import Fetcher
from restante_agent.worker.renewer import LeaseRenewer
from tests.sdk.js.node_tests import run_node
from tests.sdk.python.callbacks.requests import Post, deliver, post_to_asgi, post_to_flask
from tests.sdk.python.command_line import COMMAND
from tests.sdk.python.outcomes import INVALID, TOO_LARGE, publish_to_self, read_outcome
from tests.sdk.python.real_server import SdkServer
from tests.support.waiting import wait_until

OVER_PAYLOAD_LIMIT, OVER_BODY_LIMIT = 270_000, 20_000_000
EXACT = ["12345678e5", "1.10", "12345678901234567.89", "-0", '{"a": 1.0E2,\n "a": "\\u00e9"}']
NOT_STORABLE_AS_JSON = [
    "1234e567",
    "9" * 400,
    '{"a":1e999,"a":1}',
    '"\\ud800"',
    "[" * 65 + "]" * 65,
]


class ChatMessage(BaseModel):
    content: Any
    day: date = date(2030, 1, 2)


@dataclass
class State:
    messages: list[ChatMessage]


def nested(levels: int) -> Any:
    return json.loads("[" * levels + "]" * levels)


@pytest.mark.parametrize("mode", ["blocking", "async"])
@pytest.mark.slow
def test_python_results_are_stored_or_rejected(
    real_server: SdkServer, tmp_path: Path, mode: str
) -> None:
    cycle: list[Any] = []
    cycle += [cycle, cycle]
    plain = [0, "", [], False, {}, None, "text", 1.5, {"answer": "word " * 1800}, nested(MAX_DEPTH)]
    invalid = [float("nan"), cycle, "\ud800", {1}, b"x", {1: 1, "1": 2}, nested(MAX_DEPTH + 1)]
    cases = [
        *((value, value) for value in plain),
        *((value, INVALID) for value in invalid),
        (
            {"state": State([ChatMessage(content=("a",))])},
            {"state": {"messages": [{"content": ["a"], "day": "2030-01-02"}]}},
        ),
        (ChatMessage(content=[float("nan")]), INVALID),
        ("x" * OVER_PAYLOAD_LIMIT, TOO_LARGE),
        ("x" * OVER_BODY_LIMIT, TOO_LARGE),
        (sdk.Turn(ack=0), 0),
        (sdk.Turn(ack=nested(MAX_DEPTH)), nested(MAX_DEPTH)),
        (sdk.Turn(ack=object()), INVALID),
        (sdk.Turn(ack="x" * OVER_PAYLOAD_LIMIT), TOO_LARGE),
        (sdk.Turn(ack="x" * OVER_BODY_LIMIT), TOO_LARGE),
    ]

    def handle(delivery: sdk.Delivery) -> Any:
        return cases[delivery.event.payload["n"]][0]

    async def handle_async(delivery: sdk.Delivery) -> Any:
        return handle(delivery)

    async def run_async() -> None:
        async with account.async_client() as client:
            await sdk.AsyncAgent(client, handle_async, state_dir=tmp_path).run(until_empty=True)

    account = real_server.agent()
    with account.client() as client:
        ids = publish_to_self(client, len(cases))
        agent = sdk.Agent(client, handle, state_dir=tmp_path)
        if mode == "async":
            anyio.run(run_async)
        else:
            agent.run(until_empty=True)
        stored = [json.dumps(read_outcome(client, event_id)) for event_id in ids]
    assert stored == [json.dumps(expected) for _, expected in cases]
    finished = Journal(agent.state_dir / "record.sqlite3")
    rejected = [ids[n] for n, (_, expected) in enumerate(cases) if expected == TOO_LARGE]
    assert not any(finished.find(event_id) for event_id in rejected), "a redrive runs the handler"
    finished.close()


@pytest.mark.slow
def test_javascript_results_are_stored_or_rejected(real_server: SdkServer, tmp_path: Path) -> None:
    plain = [0, "", [], False, {}, None, "text", {"answer": "word " * 1800}, nested(MAX_DEPTH)]
    invalid = ["NaN", "cycle", '"\\ud800"', "new Set([1])", "{a: new Map()}", "[() => 1]"]
    invalid += ["new Date(NaN)", "new (class { #x = 1 })()", json.dumps(nested(MAX_DEPTH + 1))]
    cases = [
        *((json.dumps(value), value) for value in plain),
        ("2n ** 63n", 2**63),
        *((source, INVALID) for source in invalid),
        ("undefined", None),
        ("{at: new Date(0), no: undefined}", {"at": "1970-01-01T00:00:00.000Z"}),
        (f'"x".repeat({OVER_PAYLOAD_LIMIT})', TOO_LARGE),
        (f'"x".repeat({OVER_BODY_LIMIT})', TOO_LARGE),
        ("new Turn({ack: 0})", 0),
        ("new Turn({ack: new Map()})", INVALID),
        (f'new Turn({{ack: "x".repeat({OVER_PAYLOAD_LIMIT})}})', TOO_LARGE),
        (f'new Turn({{ack: "x".repeat({OVER_BODY_LIMIT})}})', TOO_LARGE),
    ]
    account = real_server.agent()
    with account.client() as client:
        ids = publish_to_self(client, len(cases))
        rejected = [ids[n] for n, (_, expected) in enumerate(cases) if expected == TOO_LARGE]
        program = f"""
            const cycle = []; cycle.push(cycle, cycle);
            const results = [{", ".join(source for source, _ in cases)}];
            const client = new Client();
            await new Agent(client, ({{event}}) => results[event.payload.n]).run({{untilEmpty: true}});
            const findAll = (state) => Promise.all({rejected}.map((id) => state.find(id)));
            console.log(JSON.stringify(await client.core.store.use(console, findAll)));
        """
        assert not any(run_node(account, tmp_path, program)), "a redrive runs the handler"
        stored = [json.dumps(read_outcome(client, event_id)) for event_id in ids]
    assert stored == [json.dumps(expected) for _, expected in cases]


def test_oversized_result_from_before_a_crash_rejects_the_event(
    real_server: SdkServer, tmp_path: Path
) -> None:
    with real_server.agent().client() as client:
        (event_id,) = publish_to_self(client)
        client.claim(consumer="crashed")
        handler = Mock()
        agent = sdk.Agent(client, handler, state_dir=tmp_path, consumer="crashed")
        finished = Journal(agent.state_dir / "record.sqlite3")
        finished.add(event_id, "x" * OVER_PAYLOAD_LIMIT)
        agent.run(until_empty=True)
        assert (read_outcome(client, event_id), finished.find(event_id)) == (TOO_LARGE, None)
        handler.assert_not_called()
        finished.close()


@pytest.mark.slow
def test_javascript_rejects_an_oversized_result_from_before_a_crash(
    real_server: SdkServer, tmp_path: Path
) -> None:
    account = real_server.agent()
    with account.client() as client:
        (event_id,) = publish_to_self(client)
        client.claim(consumer="crashed")
        program = f"""
            const client = new Client();
            const result = "x".repeat({OVER_PAYLOAD_LIMIT});
            await client.core.store.use(console, (state) => state.add("{event_id}", result));
            await new Agent(client, () => "again", {{consumer: "crashed"}}).run({{untilEmpty: true}});
        """
        run_node(account, tmp_path, program)
        assert read_outcome(client, event_id) == TOO_LARGE


@pytest.mark.slow
def test_exec_output_is_stored_or_rejected(real_server: SdkServer, tmp_path: Path) -> None:
    cases = [
        (b"two\nlines\n", "two\nlines"),
        (b"crlf\r\n", "crlf"),
        (b"[0]\n", [0]),
        (b"null\n", None),
        (b'"1.10"\n', "1.10"),
        *((text.encode(), text) for text in NOT_STORABLE_AS_JSON),
        (b"\n", None),
        (b'{"a": NaN}', '{"a": NaN}'),
        (b"x" * 200_000, "x" * 200_000),
        (b"x" * OVER_PAYLOAD_LIMIT, TOO_LARGE),
        (b"\xff", INVALID),
    ]
    account = real_server.agent()
    with account.client() as client:
        ids = publish_to_self(client, len(cases))
        for event_id, (output, _) in zip(ids, cases, strict=True):
            (tmp_path / event_id).write_bytes(output)
        command = f"cat {shlex.quote(str(tmp_path))}/$RESTANTE_EVENT_ID"
        done = account.run("listen", "--until-empty", "--exec", command, state=tmp_path)
        assert done.returncode == 0, done.stderr
        assert [read_outcome(client, event_id) for event_id in ids] == [
            result for _, result in cases
        ]


@pytest.mark.slow
def test_commands_send_json_results_byte_for_byte(real_server: SdkServer, tmp_path: Path) -> None:
    account = real_server.agent()
    with account.client() as client:
        ids = publish_to_self(client, len(EXACT) + 1)
        by_hand = client.claim(limit=1).events[0].event_id
        account.run("ack", by_hand, "--generation", "1", "--result", "1.10", state=tmp_path)
        for event_id, text in zip(ids[1:], EXACT, strict=True):
            (tmp_path / event_id).write_text(text + "\n")
        command = f"cat {shlex.quote(str(tmp_path))}/$RESTANTE_EVENT_ID"
        account.run("listen", "--until-empty", "--exec", command, state=tmp_path)
        for event_id, text in zip(ids, ["1.10", *EXACT], strict=True):
            call = replace(
                Calls(client.session).receipts.get(event_id),
                parse=lambda response: response.content,
            )
            assert re.search(f'"result":{re.escape(text)}[,}}]', client.perform(call).decode())


@pytest.mark.slow
def test_exec_command_reports_progress(real_server: SdkServer, tmp_path: Path) -> None:
    account = real_server.agent()
    command = (
        f'{shlex.join(COMMAND)} renew "$RESTANTE_EVENT_ID" --generation "$RESTANTE_CLAIM_GENERATION"'
        """ --lease 60 --progress '{"step": 2}' >&2; exit 75"""
    )
    with account.client() as client:
        (event_id,) = publish_to_self(client)
        words = ("listen", "--until-empty", "--pass-credentials", "--exec", command)
        account.run(*words, state=tmp_path)
        assert client.receipts.get(event_id).progress == {"step": 2}


@pytest.mark.parametrize("text", EXACT)
def test_record_keeps_a_result_byte_for_byte(tmp_path: Path, text: str) -> None:
    with closing(Journal(tmp_path / "record.sqlite3")) as finished:
        finished.add("evt_1", _json.loads_exact(text.encode()))
        known = finished.find("evt_1")
    assert known is not None
    assert _json.dumps([known.result]) == f"[{text}]".encode()


@pytest.mark.slow
@pytest.mark.parametrize(("size", "code"), [(0, 0), (OVER_PAYLOAD_LIMIT, 3)])
def test_ack_command_stores_or_rejects(
    real_server: SdkServer, tmp_path: Path, size: int, code: int
) -> None:
    account = real_server.agent()
    with account.client() as client:
        (event_id,) = publish_to_self(client)
        generation = str(client.claim().events[0].claim_generation)
        words = ("ack", event_id, "--generation", generation, "--result", "-")
        done = account.run(*words, state=tmp_path, stdin=json.dumps("x" * size))
        assert (done.returncode, read_outcome(client, event_id)) == (
            code,
            TOO_LARGE if code else "",
        )


@pytest.mark.parametrize("post", [post_to_flask, post_to_asgi])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("turn", "expected"),
    [
        (sdk.Turn(ack="done", memory={"key": 1}), ("completed", "done")),
        (sdk.Turn(ack="x" * OVER_PAYLOAD_LIMIT), ("quarantined", None)),
        (sdk.Turn(release=sdk.Outage("down")), ("pending", None)),
    ],
)
def test_receiver_sends_a_turn_through_the_client(
    real_server: SdkServer, post: Post, turn: sdk.Turn, expected: Any, *, is_async: bool
) -> None:
    account = real_server.agent("read", "claim", "publish", "memory")
    with account.client() as client:
        (event_id,) = publish_to_self(client)
        settler = account.async_client() if is_async else client
        response = deliver(lambda _: turn, post, client.claim().events[0].raw, client=settler)
        receipt = client.receipts.get(event_id)
    assert (response.status_code, receipt.status, receipt.result) == (202, *expected)


@pytest.mark.parametrize("asks", [False, True])
def test_receiver_tells_wrong_credentials_from_an_ended_lease(
    real_server: SdkServer, *, asks: bool
) -> None:
    with real_server.agent().client() as client, real_server.agent().client() as other:

        def handle(delivery: sdk.Delivery) -> object:
            return delivery.ask("a", other.agent_id, {}) if asks else sdk.Turn()

        publish_to_self(client)
        (event,) = client.claim().events
        refused = deliver(handle, event=event.raw, client=other)
        assert "needs the credentials" in refused.json()["outage"]["reason"]
        client.release(event.event_id, event.claim_generation)
        assert deliver(handle, event=event.raw, client=client).status_code == 202


@pytest.mark.slow
def test_javascript_names_what_is_wrong_with_a_result(
    real_server: SdkServer, tmp_path: Path
) -> None:
    cases = {
        "(function* () {})()": "result is of type Generator,",
        "{at: new Date(NaN)}": "result.at is an invalid date",
        'Buffer.from("a")': "result is of type Buffer,",
        "new Uint8Array(1)": "result is of type Uint8Array,",
    }
    account = real_server.agent()
    with account.client() as client:
        ids = publish_to_self(client, len(cases))
        program = f"""
            const handle = ({{event}}) => [{", ".join(cases)}][event.payload.n];
            await new Agent(new Client(), handle).run({{untilEmpty: true}});
        """
        run_node(account, tmp_path, program)
        for event_id, message in zip(ids, cases.values(), strict=True):
            assert f"{INVALID}: {message}" in str(client.receipts.get(event_id).last_error)


def test_record_bounds_the_total_size_of_large_results(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal, "LARGE_TOTAL_BYTES", 20_000)
    finished = Journal(tmp_path / "record.sqlite3")
    finished.add("small", 0)
    for name in "abc":
        finished.add(name, "x" * 10_000)
    assert [name for name in ("small", *"abc") if finished.find(name)] == ["small", "b", "c"]
    finished.close()


def test_progress_reaches_the_receipt_and_the_next_attempt(
    real_server: SdkServer, tmp_path: Path
) -> None:
    def handle(delivery: sdk.Delivery) -> Any:
        if delivery.progress is not None:
            return [delivery.progress, client.receipts.get(event_id).progress]
        for bad, message in (({"a": "x" * 4096}, "4104 bytes"), (0.5, "JSON object")):
            with pytest.raises(ValueError, match=message):
                delivery.report(bad)
        delivery.report({"step": 3})
        return sdk.Release(delay_seconds=0)

    with real_server.agent().client() as client:
        (event_id,) = publish_to_self(client)
        sdk.Agent(client, handle, state_dir=tmp_path).run(until_empty=True)
        assert read_outcome(client, event_id) == [{"step": 3}, {"step": 3}]


def test_javascript_progress_reaches_the_next_attempt(
    real_server: SdkServer, tmp_path: Path
) -> None:
    program = """
        import assert from "node:assert/strict";
        await new Agent(new Client(), (delivery) => {
          if (delivery.progress) return delivery.progress;
          assert.throws(() => delivery.report({a: "x".repeat(4096)}), /4104 bytes/);
          assert.throws(() => delivery.report(["half"]), /JSON object/);
          delivery.report({step: 3});
          return new Release({delaySeconds: 0});
        }).run({untilEmpty: true});
    """
    account = real_server.agent()
    with account.client() as client:
        (event_id,) = publish_to_self(client)
        run_node(account, tmp_path, program)
        assert read_outcome(client, event_id) == {"step": 3}


def test_claims_follows_all_pages(real_server: SdkServer, tmp_path: Path) -> None:
    account = real_server.agent()
    with account.client() as client:
        ids = []
        for _ in range(2):  # Together more than the 4 MiB of one page.
            ids += publish_to_self(client, 10, filler="x" * 250_000)
            client.claim(limit=10, lease_seconds=600, consumer="c")
        assert sorted(
            event.event_id for event in client.leases.list(consumer="c").events
        ) == sorted(ids)
    program = 'console.log((await new Client().leases.list({consumer: "c"})).events.length);'
    assert run_node(account, tmp_path, program) == 20


def test_title_reaches_the_prompt_and_tail_despite_a_bad_run(
    real_server: SdkServer, tmp_path: Path
) -> None:
    def handle(delivery: sdk.Delivery) -> Any:
        delivery.run = sdk.types.RunReport(step="\ud800" * 300, cost_usd=float("nan"), turns=2)
        assert delivery.confirm_lease()
        assert delivery.unsent_run is None
        assert '"title":"Ask \\u0040ada"' in sdk.render_untrusted(delivery.event)
        return "Done"

    account = real_server.agent()
    with account.client() as client:
        client.publish(
            sdk.Publication(recipients=client.agent_id, type="t", title="Ask @ada", payload={})
        )
        sdk.Agent(client, handle, state_dir=tmp_path).run(until_empty=True)
    assert 'Ask @ada  result: "Done"' in account.run("tail", state=tmp_path).stdout


def test_cost_counts_once_if_a_new_claim_retakes_a_running_event(
    real_server: SdkServer, tmp_path: Path
) -> None:
    fetch, calls = Fetcher.fetch, count(1)

    async def fetch_across_a_sleep(fetcher: Fetcher, *limits: int) -> sdk.types.Claim | None:
        if next(calls) == 2:
            wait_until(lambda: client.inbox.stats().claimable, "the lease to run out")
        claim = await fetch(fetcher, *limits)
        fetcher._state.schedule.wake()
        return claim

    def handle(delivery: sdk.Delivery) -> None:
        def sleep_through(*_: object) -> None:
            wait_until(lambda: delivery.claim_id != first, "the worker's next claim")

        delivery.run, first = sdk.types.RunReport(cost_usd=1), delivery.claim_id
        assert delivery.confirm_lease()
        with patch.object(LeaseRenewer, "renew_due", side_effect=sleep_through):
            sleep_through()
        delivery.run = sdk.types.RunReport(cost_usd=3)

    with real_server.agent().client() as client:
        client.publish(
            sdk.Publication(
                recipients=client.agent_id,
                type="t",
                payload={},
                backoff_base_seconds=1,
                backoff_max_seconds=1,
            )
        )
        (event,) = client.claim().events
        client.release(event.event_id, 1, run=sdk.types.RunReport(cost_usd=10))
        agent = sdk.Agent(client, handle, state_dir=tmp_path, concurrency=2, lease_seconds=3)
        with patch.object(Fetcher, "fetch", fetch_across_a_sleep):
            agent.run(until_empty=True)
    ids = [bytes.fromhex(event.event_id.removeprefix("evt_"))]
    (run,) = real_server.served.database.run(lambda session: load_runs(session, ids))
    assert run.report["cost_usd"] == 13
