"""The order of journal writes and settle requests, and the handling of each settle error."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from threading import Condition
from typing import Any
from unittest.mock import patch

import pytest

from restante_agent import (
    Ack,
    ApiError,
    AttemptFailed,
    Client,
    Delivery,
    InboxFull,
    NotFound,
    Publication,
    RateLimited,
    Reject,
    Release,
    StaleClaim,
    Turn,
    Unreachable,
)
from restante_agent._internal.http import Request
from restante_agent._internal.state_directory import Consumer
from restante_agent.client import BlockingAdapter, run_blocking
from restante_agent.errors import (
    BadRequest,
    IdempotencyInFlight,
    InsufficientScope,
    InvalidScope,
    Overloaded,
    PayloadTooLarge,
    Problem,
    Stopped,
    TurnConflict,
    ValidationFailed,
)
from restante_agent.job.outcomes import action_for_error, action_for_result
from restante_agent.resources.base import Call
from restante_agent.types import (
    AckResult,
    MemoryWrite,
    RejectResult,
    ReleaseResult,
    StopReason,
    TurnResult,
)
from restante_agent.types.outcomes import Action
from restante_agent.worker.agent import ThreadRuntime
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.journal import CompletedEvent
from restante_agent.worker.loop import Worker, WorkerConfig
from restante_agent.worker.state import Outcome, WorkerState
from tests.sdk.python.agents import make_delivery

pytestmark = pytest.mark.quick

TURN = Turn(ack=Ack({"n": 1}), memory=(MemoryWrite("k", 1, project="p"),))


@dataclass
class SettleRecorder:
    """Stands in for the handler, the journal, the server and the clock, and records their calls.

    The server replies with `replies` in order, raising the exceptions among them, and then succeeds.
    """

    result: Any
    replies: list[Any]
    completed: CompletedEvent | None
    lose_while_waiting: bool

    def __post_init__(self) -> None:
        self.delivery, self.now = make_delivery(), 0.0
        self.delivery.completed = self.completed
        self.state = WorkerState(clock=self, random=Random(7), changed=Condition())
        self.state.leases.add(self.delivery, since=0.0, remaining_seconds=60)
        self.steps: list[str] = []
        self.requests: list[Request] = []

    def handle(self, _: Delivery) -> Any:
        self.steps.append("handle")
        if isinstance(self.result, BaseException) and not isinstance(self.result, Action):
            raise self.result
        return self.result

    def position(self) -> None:
        return None

    def add(self, _: str, result: Any, *, sync: bool) -> None:
        self.steps.append("journal")
        self.completed = CompletedEvent(result)

    def sync(self) -> None:
        self.steps.append("sync")

    def forget(self, _: str) -> None:
        self.steps.append("forget")

    def perform(self, call: Call[Any]) -> Any:
        self.steps.append(call.request.path.rpartition("/")[2])
        self.requests.append(call.request)
        reply = self.replies.pop(0) if self.replies else None
        if isinstance(reply, Exception):
            raise reply
        return reply

    def monotonic(self) -> float:
        return self.now

    def wait(self, _: Condition, seconds: float | None) -> None:
        if self.state.leases.find_expired(self.now):  # The renewer cannot resume the lease.
            self.delivery.stop(StopReason.LEASE_LOST)
            return
        if seconds is None:  # The settler has nothing left to send.
            self.state.closed = True
            return
        if self.steps[-1] != "wait":
            self.steps.append("wait")
        self.now += seconds
        if self.lose_while_waiting:
            self.delivery.stop(StopReason.LEASE_LOST)


CLIENT = Client("http://127.0.0.1:1", "agt_x", "secret")


def process(
    result: Any,
    *replies: Any,
    completed: CompletedEvent | None = None,
    lose_while_waiting: bool = False,
) -> tuple[Outcome, SettleRecorder]:
    """Process one event with a handler that returns or raises `result`."""
    recorder: Any = SettleRecorder(result, list(replies), completed, lose_while_waiting)
    client: Any = CLIENT.with_options()
    client.perform = recorder.perform
    worker = Worker(
        BlockingAdapter(client),
        recorder.handle,
        runtime=ThreadRuntime(1),
        state=recorder.state,
        journal=recorder,
        consumer=Consumer("c"),
        config=WorkerConfig(),
    )
    run_blocking(worker.process(recorder.delivery))
    with recorder.state.changed:
        worker._settler.flush()
    run_blocking(worker._settler.run())
    (outcome,) = recorder.state.counts.elements()
    return Outcome(outcome), recorder


def api_error(kind: type[ApiError], status: int, slug: str = "x", **fields: Any) -> ApiError:
    return kind(Problem(slug=slug, status=status, fields=fields))


def turn_conflict(*parts: str) -> ApiError:
    failures = [{"part": part, "index": 0, "problem": {"detail": "why"}} for part in parts]
    return api_error(TurnConflict, 409, "turn-conflict", failures=failures)


def test_result_is_journaled_before_the_ack() -> None:
    outcome, run = process({"n": 1})
    assert (outcome, run.steps) == (Outcome.ACKED, ["handle", "journal", "sync", "ack"])
    assert run.completed == CompletedEvent({"n": 1})
    assert run.requests[0].body == {"claim_generation": 1, "result": {"n": 1}}


def test_journaled_event_is_acked_with_its_result_without_the_handler() -> None:
    outcome, run = process(None, completed=CompletedEvent({"n": 1}))
    assert (outcome, run.steps) == (Outcome.KNOWN, ["sync", "ack"])
    assert run.requests[0].body == {"claim_generation": 1, "result": {"n": 1}}


@pytest.mark.parametrize(
    ("result", "request_name", "expected"),
    [
        (Release(), "release", Outcome.RELEASED),
        (AttemptFailed("c", "m"), "release", Outcome.FAILED),
        (Reject("r"), "reject", Outcome.REJECTED),
        (TURN, "turn", Outcome.ACKED),
        (Turn(reject=Reject("no")), "turn", Outcome.REJECTED),
        (Turn(release=Release()), "turn", Outcome.RELEASED),
    ],
)
def test_only_acks_are_journaled(result: Any, request_name: str, expected: Outcome) -> None:
    outcome, run = process(result)
    assert (outcome, run.steps) == (expected, ["handle", request_name])


@pytest.mark.parametrize(
    ("error", "is_logged"), [(AttemptFailed("busy"), False), (KeyError(), True)]
)
def test_only_an_unexpected_error_logs_a_traceback(
    error: Exception, caplog: pytest.LogCaptureFixture, *, is_logged: bool
) -> None:
    def handle(*_: object) -> None:
        raise error

    with patch.object(SettleRecorder, "handle", handle):
        _, run = process(None)
    assert repr(error) in caplog.text
    assert ("Traceback" in caplog.text) == is_logged
    assert "Traceback" in run.requests[0].body["error"]["trace"]


def test_stopped_handler_settles_nothing() -> None:
    outcome, run = process(Stopped())
    assert (outcome, run.steps) == (Outcome.STOPPED, ["handle"])


def test_stop_iteration_from_a_handler_keeps_its_name() -> None:
    outcome, run = process(StopIteration())
    assert outcome is Outcome.FAILED
    assert run.requests[0].body["error"]["code"] == "StopIteration"


@pytest.mark.parametrize(
    ("result", "error", "expected"),
    [
        (Ack(), api_error(StaleClaim, 409), Outcome.STALE),
        (Ack(), api_error(NotFound, 404), Outcome.STALE),
        (Ack(), api_error(ValidationFailed, 422), Outcome.UNSETTLED),
        (TURN, turn_conflict("ack"), Outcome.STALE),
        (TURN, turn_conflict("memory", "reject"), Outcome.STALE),
    ],
)
def test_permanent_error_ends_the_delivery(
    result: Any, error: Exception, expected: Outcome
) -> None:
    outcome, run = process(result, error, error)
    tried_to_resume = expected is Outcome.STALE and not isinstance(error, NotFound)
    assert (outcome, len(run.requests)) == (expected, 1 + tried_to_resume)
    assert (run.delivery.stop_reason is StopReason.LEASE_LOST) is (expected is Outcome.STALE)


def test_ack_is_retried_through_an_outage() -> None:
    outcome, run = process(Ack(), Unreachable("gone"), api_error(Overloaded, 503))
    assert (outcome, run.steps[2:]) == (
        Outcome.ACKED,
        ["sync", "ack", "wait"] * 2 + ["sync", "ack"],
    )
    assert 0.2 <= run.now <= 3


def test_retries_end_when_the_lease_is_lost() -> None:
    outcome, run = process(Ack(), *[Unreachable("gone")] * 3, lose_while_waiting=True)
    assert (outcome, run.steps.count("ack")) == (Outcome.UNSETTLED, 2)


def test_retry_waits_for_retry_after() -> None:
    _, run = process(Ack(), RateLimited(Problem("rate-limited", 429, retry_after_seconds=30.0)))
    assert 30 <= run.now <= 37.5


@pytest.mark.parametrize("completed", [None, CompletedEvent({"n": 1})])
@pytest.mark.parametrize(
    ("error", "code"),
    [
        (api_error(BadRequest, 400), "result_invalid"),
        (api_error(PayloadTooLarge, 413), "result_too_large"),
        (api_error(ValidationFailed, 422, errors=[{"pointer": "/result"}]), "result_invalid"),
    ],
)
def test_refused_result_rejects_the_event(
    error: Exception, code: str, completed: CompletedEvent | None
) -> None:
    outcome, run = process({"n": 1}, error, completed=completed)
    assert (outcome, run.steps[-3:]) == (Outcome.REJECTED, ["ack", "reject", "forget"])
    assert run.requests[-1].body["reason"] == f"{code}: {error}"


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (turn_conflict("memory"), "turn_conflict"),
        (turn_conflict("publish"), "turn_conflict"),
        (api_error(ValidationFailed, 422, "validation-error"), "validation_error"),
        (api_error(PayloadTooLarge, 413, "payload-too-large"), "payload_too_large"),
        (api_error(InboxFull, 429, "inbox-full"), "inbox_full"),
    ],
)
def test_refused_turn_is_a_failed_attempt(error: ApiError, code: str) -> None:
    outcome, run = process(TURN, error)
    assert (outcome, run.steps) == (Outcome.FAILED, ["handle", "turn", "release"])
    failure = run.requests[-1].body["error"]
    assert (failure["code"], failure["outcome"]) == (code, "none")


def test_turn_retries_use_the_idempotency_key_of_the_claim() -> None:
    errors = Unreachable("gone"), api_error(IdempotencyInFlight, 409), api_error(Overloaded, 503)
    outcome, run = process(TURN, *errors)
    assert (outcome, run.steps[1:]) == (Outcome.ACKED, ["turn", "wait"] * 3 + ["turn"])
    first = run.requests[0]
    assert run.requests == [first] * 4
    assert first.headers["idempotency-key"] == "turn-evt_1-1"
    assert first.scope == "agent:p:claim agent:p:memory"
    assert first.body == {
        "ack": [{"event_id": "evt_1", "claim_generation": 1, "result": {"n": 1}}],
        "memory": [{"project": "p", "key": "k", "value": 1}],
    }


@pytest.mark.parametrize(
    "error", [api_error(InsufficientScope, 403), InvalidScope("invalid_scope", "")]
)
def test_turn_without_a_grant_fails_unless_the_claim_grant_is_missing_too(error: Exception) -> None:
    assert process(TURN, error)[0] is Outcome.FAILED
    outcome, run = process(TURN, error, error)
    assert (outcome, run.steps[1:]) == (Outcome.ACKED, ["turn", "release", "wait", "turn"])


@pytest.mark.parametrize(
    ("response", "warnings"),
    [
        (RejectResult(), 1),
        (TurnResult(release=(ReleaseResult(status="quarantined"),)), 1),
        (TurnResult(ack=(AckResult(event_id="evt_1"),)), 0),
        (ReleaseResult(status="pending"), 0),
        (AckResult(event_id="evt_1"), 0),
    ],
)
def test_quarantine_is_logged(
    caplog: pytest.LogCaptureFixture, response: object, warnings: int
) -> None:
    process(Release(), response)
    assert sum(message.startswith("Quarantined") for message in caplog.messages) == warnings


def test_none_after_seeing_the_stop_signal_is_not_an_ack() -> None:
    for reason, expected in (
        (StopReason.LEASE_LOST, None),
        (StopReason.LEASE_EXPIRED, Release(1e-6)),
        (StopReason.SHUTDOWN, Release()),
        (StopReason.CANCEL_REQUESTED, Release()),
    ):
        delivery = make_delivery()
        delivery.stop(reason)
        assert action_for_result(delivery, None) == Ack()  # It never checked, so it finished.
        assert delivery.stopped
        assert action_for_result(delivery, None) == expected
        assert action_for_result(delivery, Ack()) == Ack()
        assert action_for_result(delivery, {"n": 1}) == Ack({"n": 1})


def test_reasons_and_failures_are_converted_to_valid_text() -> None:
    not_text: Any = ValueError("an exception where text is asked for")
    assert action_for_result(make_delivery(), Reject(not_text)) == Reject(
        "an exception where text is asked for"
    )
    released = action_for_result(
        make_delivery(), AttemptFailed("c" * 500, not_text, delay_seconds=5)
    )
    assert isinstance(released, AttemptFailed)
    assert (len(released.code), released.delay_seconds) == (100, 5)
    assert released.message == str(not_text)
    surrogate = action_for_error(make_delivery(), ValueError("half of \ud83d"))
    assert surrogate == AttemptFailed("ValueError", "half of ?", trace="ValueError: half of ?\n")
    assert action_for_result(make_delivery(), Reject("half of \ud83d")) == Reject("half of ?")


def test_long_failure_message_keeps_its_start_and_end() -> None:
    action = action_for_error(make_delivery(), ValueError("start" + "x" * 5000 + "end"))
    assert isinstance(action, AttemptFailed)
    assert len(action.message) == 2000
    assert action.message.startswith("start")
    assert "[truncated]" in action.message
    assert action.message.endswith("end")


def test_turn_is_normalised_or_fails_the_attempt() -> None:
    delivery = make_delivery()
    publication = Publication(recipients=["agt_y"], project="q", payload={"type": "t"})
    action = action_for_result(
        delivery, Turn(ack={"n": 1}, publish=[publication], memory={"k": 1, "gone": None})
    )
    assert action == Turn(
        ack=Ack({"n": 1}),
        publish=(replace(publication, causation_id="evt_1"),),
        memory=(MemoryWrite("k", 1, project="p"), MemoryWrite("gone", None, project="p")),
    )
    assert action_for_result(delivery, Turn()) == Turn(ack=Ack(None))
    wrong: list[Any] = [
        Turn(ack={}, release=Release()),
        Turn(release=Release(), reject=Reject("no")),
        Turn(memory={"k": object()}),
        Turn(memory=["k"]),  # type: ignore[list-item]  # a handler's mistake
        Turn(publish=[{"type": "t"}]),  # type: ignore[list-item]  # a handler's mistake
    ]
    for turn in wrong:
        released = action_for_result(delivery, turn)
        assert isinstance(released, AttemptFailed)
        assert released.code == "handler_result"


@pytest.mark.parametrize(("generation", "seconds"), [(1, 1), (2, 2), (9, 256), (10**9, 300)])
def test_release_without_a_delay_waits_longer_on_each_repeat(generation: int, seconds: int) -> None:
    delivery = WorkerDelivery(
        replace(make_delivery().event, claim_generation=generation, attempts=1)
    )
    assert action_for_result(delivery, Release()) == Release(seconds)
    assert action_for_result(delivery, Turn(release=Release())).release == Release(seconds)
    assert action_for_result(delivery, Release(0)) == Release(0)
    delivery.stop(StopReason.SHUTDOWN)
    assert action_for_result(delivery, Release()) == Release()
