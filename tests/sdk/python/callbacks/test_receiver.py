"""`Receiver`, with blocking and async handlers, in Flask and in ASGI."""

from __future__ import annotations

import asyncio
import re
import runpy
import time
from collections.abc import Callable
from pathlib import Path
from threading import Event
from typing import Any

import anyio.lowlevel
import pytest

from restante.callbacks.challenge import new_challenge
from restante.callbacks.delivery.signing import standard_signature
from restante.callbacks.secrets import compute_challenge_response
from restante_agent import (
    AskFailed,
    AttemptFailed,
    Client,
    Delivery,
    Outage,
    Reject,
    Release,
    Turn,
)
from restante_agent._internal.handler_context import get_handler_context
from restante_agent.callbacks import adapters
from restante_agent.protocol.tracing import get_traceparent
from restante_agent.types import RunReport
from tests.sdk.python.agents import noop_handler
from tests.sdk.python.callbacks.requests import (
    EVENT,
    NEW,
    NOW,
    ORIGIN,
    SECONDS,
    TARGET,
    URL,
    Post,
    deliver,
    make_receiver,
    post_async,
    post_to_asgi,
    post_to_flask,
    sign,
)
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import problem
from tests.support.paths import ROOT

pytestmark = pytest.mark.quick

CHALLENGE = new_challenge(bytes(16), url=URL, secrets=[NEW], now=NOW)
Run = Callable[..., Any]


@pytest.fixture(params=[post_to_flask, post_to_asgi])
def post(request: pytest.FixtureRequest) -> Post:
    return request.param


@pytest.fixture(params=["blocking", "async"])
def run(request: pytest.FixtureRequest, post: Post) -> Run:
    """Return `deliver` for each kind of handler and each kind of server."""

    def run_handler(handle: Callable[[Delivery], object], **options: Any) -> Any:
        async def handle_async(delivery: Delivery) -> object:
            await anyio.lowlevel.checkpoint()
            return handle(delivery)

        return deliver(handle_async if request.param == "async" else handle, post, **options)

    return run_handler


def raising(error: BaseException) -> Callable[..., None]:
    def fail(*_: object) -> None:
        raise error

    return fail


@pytest.mark.parametrize(
    ("returned", "expected"),
    [
        (None, (200, "ack", {})),
        (503, (200, "ack", {"result": 503})),
        ([], (200, "ack", {"result": []})),
        (Release(), (409, "release", {"delay_seconds": 1})),
        (Reject("no"), (422, "reject", {"reason": "no"})),
        (Reject, (422, "reject", {"reason": Reject.reason})),
        (Outage("down", 5), (503, "outage", {"outage": {"reason": "down"}})),
    ],
)
def test_response_carries_the_outcome(run: Run, returned: object, expected: object) -> None:
    response = run(lambda _: returned)
    assert (response.status_code, response.headers["Restante-Outcome"], response.json()) == expected
    if isinstance(returned, BaseException):
        assert run(raising(returned)).content == response.content


def test_invalid_outcomes_and_loops_end_as_in_a_worker(run: Run) -> None:
    assert run(lambda _: {1}).json()["reason"].startswith("result_invalid")
    assert run(lambda _: Turn(memory={"key": {1}})).json()["error"]["code"] == "handler_result"
    loop = AskFailed("unroutable", "loop", event_id=None)
    assert run(raising(loop)).headers["Restante-Outcome"] == "reject"


@pytest.mark.parametrize("kind", [KeyError, TimeoutError, SystemExit, StopIteration, AttemptFailed])
def test_exception_fails_the_attempt_with_its_trace(run: Run, kind: type[BaseException]) -> None:
    response = run(raising(kind()))
    assert (response.status_code, response.headers["Restante-Outcome"]) == (422, "release")
    assert "in fail\n" in response.json()["error"]["trace"]
    assert "trace" not in run(raising(kind()), send_traces=False).json()["error"]


def test_exit_names_the_web_servers_timeout(run: Run) -> None:
    assert "gunicorn's --timeout" in run(raising(SystemExit(1))).json()["error"]["message"]


def test_outage_errors_and_their_waits_are_reported(run: Run) -> None:
    assert run(raising(OSError()), outage_errors=[OSError]).status_code == 503
    assert run(raising(KeyError()), outage_errors=[OSError]).status_code == 422
    assert run(raising(Outage("down", 89.5))).headers["Retry-After"] == "90"


def test_handler_has_its_context_and_can_report(run: Run) -> None:
    def handle(delivery: Delivery) -> object:
        assert isinstance(delivery, Delivery)
        delivery.report({"done": 1})
        delivery.run = RunReport(turns=2)
        trace_id = str(get_traceparent()).split("-")[1]
        return [get_handler_context().causation_id, trace_id, delivery.stopped]

    response = run(handle, event=EVENT | {"traceparent": f"00-{'a' * 32}-{'b' * 16}-01"})
    result = ["evt_1", "a" * 32, False]
    assert response.json() == {"result": result, "run": {"turns": 2}, "progress": {"done": 1}}
    assert get_handler_context().causation_id is None


@pytest.mark.parametrize("is_async", [False, True])
def test_handler_is_stopped_at_the_timeout(post: Post, *, is_async: bool) -> None:
    seen: list[Delivery] = []

    def handle(delivery: Delivery) -> object:
        seen.append(delivery)
        if is_async:
            return asyncio.Event().wait()
        assert delivery.wait_stopped(30)
        return None

    response = post(make_receiver(handle), *sign(timeout=3))
    assert (response.status_code, response.content) == (504, b"")
    assert [delivery.stop_reason for delivery in seen] == ["timeout"]


@pytest.mark.parametrize("is_async", [False, True])
def test_handler_that_is_stopped_early_says_how_late_the_request_was(
    post: Post, *, is_async: bool
) -> None:
    def handle(delivery: Delivery) -> object:
        if is_async:
            return asyncio.Event().wait()
        assert delivery.wait_stopped(30)
        return None

    response = deliver(handle, post, _clock=lambda: SECONDS + 59)
    assert (response.status_code, response.headers["Restante-Outcome"]) == (504, "release")
    error = response.json()["error"]
    assert (error["code"], error["outcome"]) == ("callback_late", "unknown")
    assert re.search(r"of its 60 seconds.* 5[89] seconds late.*clock", error["message"])


def test_very_late_handler_leaves_time_for_its_response(post: Post) -> None:
    """The server stops waiting up to a second before the deadline that the timestamp gives."""
    response = deliver(lambda d: d.lease_remaining_ms, post, _clock=lambda: SECONDS + 41)
    assert 0 < response.json()["result"] <= 18_000


@pytest.mark.parametrize(("age", "seconds_left"), [(0.9, 60), (-20, 60), (41, 20)])
def test_deadline_counts_from_the_signed_timestamp(
    post: Post, age: float, seconds_left: int
) -> None:
    response = deliver(lambda d: d.lease_remaining_ms, post, _clock=lambda: SECONDS + age)
    assert seconds_left - 15 < response.json()["result"] / 1000 <= seconds_left


@pytest.mark.parametrize("age", [61, 3_600, -60, -3_600])
def test_late_request_is_an_outage_that_names_both_causes(post: Post, age: int) -> None:
    response = deliver(raising(KeyError()), post, _clock=lambda: SECONDS + age)
    assert (response.status_code, response.headers["Restante-Outcome"]) == (503, "outage")
    assert re.search("too few threads.*clock", response.json()["outage"]["reason"])
    forged = deliver(raising(KeyError()), post, secrets=["other"], _clock=lambda: SECONDS + age)
    assert (forged.status_code, forged.content) == (401, b"")


@pytest.mark.anyio
async def test_challenge_is_answered_while_a_handler_blocks() -> None:
    started, answered = Event(), Event()

    def handle(_: Delivery) -> bool:
        started.set()
        return answered.wait(30)

    receiver = make_receiver(handle)
    delivery = asyncio.create_task(post_async(receiver, *sign()))
    assert await asyncio.to_thread(started.wait, 30)
    assert (await post_async(receiver, CHALLENGE.body, {})).status_code == 200
    answered.set()
    assert (await delivery).json() == {"result": True}


def test_async_handlers_share_one_event_loop_in_flask() -> None:
    loops = []

    async def handle(_: Delivery) -> None:
        loops.append(asyncio.get_running_loop())

    deliver(handle, post_to_flask)
    deliver(handle, post_to_flask)
    assert loops[0] is loops[1]


def test_only_events_reach_the_handler(post: Post) -> None:
    seen: list[Delivery] = []
    receiver = make_receiver(seen.append)
    expected = {"challenge_response": compute_challenge_response(NEW, CHALLENGE.token)}
    assert post(receiver, CHALLENGE.body, {}).json() == expected
    assert post(receiver, *sign({"type": "callback_test"})).status_code == 200
    assert "use Verifier" in post(receiver, *sign({"type": "inbox_updated"})).text
    assert seen == []
    assert post(receiver, *sign(EVENT | {"type": "inbox_updated"})).status_code == 200
    assert len(seen) == 1


def test_replay_is_refused_but_a_retry_in_the_same_second_is_handled(post: Post) -> None:
    receiver = make_receiver(lambda _: "private", jwks=None)
    assert post(receiver, *sign()).status_code == 200
    replay = post(receiver, *sign())
    assert (replay.status_code, replay.content) == (401, b"")
    assert post(receiver, *sign(EVENT | {"claim_generation": 2})).status_code == 200


@pytest.mark.parametrize(
    ("options", "suffix", "status", "reason"),
    [
        ({"secrets": ["other"]}, b"", 401, "does not match any secret"),
        ({"origin": "https://other.example.com"}, b"", 401, "public URL"),
        ({}, b"\xff", 401, "not a JSON object"),
        ({"jwks": raising(OSError("no route"))}, b"", 503, "no route"),
        ({}, b" " * 1000, 413, "too large"),
    ],
    ids=["secret", "origin", "body", "keys", "size"],
)
def test_reason_for_a_refusal_is_only_logged(
    post: Post,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    options: dict[str, Any],
    suffix: bytes,
    status: int,
    reason: str,
) -> None:
    monkeypatch.setattr(adapters, "MAX_BODY_BYTES", 1000)
    body, headers = sign()
    response = post(make_receiver(noop_handler, **options), body + suffix, headers)
    assert (response.status_code, response.content) == (status, b"")
    assert reason in caplog.text


def test_ambiguous_requests_are_refused() -> None:
    receiver, (body, headers) = make_receiver(noop_handler), sign()
    repeated = headers | {"signature-input": headers["Signature-Input"]}
    assert post_to_asgi(receiver, body, repeated).status_code == 401
    assert post_to_flask(receiver, body, {"Transfer-Encoding": "chunked"}).status_code == 413


def test_origin_replaces_the_host_of_a_proxy() -> None:
    receiver, (body, headers) = make_receiver(noop_handler, origin=ORIGIN), sign()
    assert receiver.respond("POST", f"http://backend:5000{TARGET}", headers, body)[1] == 200


@pytest.mark.parametrize("handler", [lambda d: d.ask("a", "approvals", {}), lambda _: Turn()])
def test_missing_credentials_are_an_outage_with_the_remedy(
    post: Post, handler: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delenv("RESTANTE_CLIENT_SECRET", raising=False)
    monkeypatch.setenv("RESTANTE_STATE_DIR", str(tmp_path))
    response = deliver(handler, post)
    assert response.status_code == 503
    assert "Set RESTANTE_URL" in response.json()["outage"]["reason"]


def test_unavailable_api_is_an_outage(post: Post, client: Client, inbox: FakeInbox) -> None:
    inbox.before = lambda *_: problem(503, "overloaded")
    response = deliver(lambda d: d.ask("a", "approvals", {}), post, client=client)
    assert response.status_code == 503
    assert "could not send the handler's question" in response.json()["outage"]["reason"]


def test_example_takes_its_secret_from_the_environment(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    example = str(ROOT / "examples/callback_receiver.py")
    monkeypatch.delenv("RESTANTE_CALLBACK_SECRET", raising=False)
    assert runpy.run_path(example)["app"].test_client().post("/hook", json={}).status_code == 503
    monkeypatch.setenv("RESTANTE_CALLBACK_SECRET", NEW)
    (body, headers), now = sign(EVENT | {"payload": {"text": "Hello"}}), int(time.time())
    headers["webhook-timestamp"] = str(now)
    headers["webhook-signature"] = standard_signature("evt_1", now, body, [NEW])
    response = (
        runpy.run_path(example)["app"].test_client().post("/hook", data=body, headers=headers)
    )
    assert response.json == {"result": {"received": True}}
    assert capsys.readouterr().out == "Received evt_1 {'text': 'Hello'}\n"
