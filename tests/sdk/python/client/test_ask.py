"""The requests, retries and deadlines of `ask`, against scripted responses on a manual clock."""

from __future__ import annotations

import math
from typing import Any
from urllib.parse import parse_qs

import pytest

from restante_agent import (
    AskFailed,
    AskTimedOut,
    Client,
    ConfigurationError,
    NotFound,
    Publication,
    Unreachable,
    caused_by,
)
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import Reply, problem
from tests.sdk.python.fake_server import ConnectionBroken, make_client
from tests.support.clock import FakeClock

pytestmark = pytest.mark.quick

EVENT = f"evt_{1:032x}"
PENDING = {"event_id": EVENT, "status": "pending"}
HELD = "held"
LAST_ERROR = {"quarantine_reason": "attempts_exhausted", "code": "KeyError", "message": "\x1b[2J"}


class ScriptedInbox(FakeInbox):
    """Responds to each GET with the next step of `script`, and repeats the last step.

    A step is a body, a reply, an exception, or `HELD` for a long poll that ends without news.
    """

    def __init__(self, clock: FakeClock) -> None:
        super().__init__(clock.monotonic)
        self.clock, self.script = clock, []
        self.queries: list[dict[str, str]] = []

    def _route(self, method: str, path: str, query: str, *rest: Any) -> Reply:
        if method != "GET":
            return super()._route(method, path, query, *rest)
        self.queries.append({name: values[0] for name, values in parse_qs(query).items()})
        step = self.script.pop(0) if len(self.script) > 1 else self.script[0]
        if isinstance(step, Exception):
            raise step
        if step == HELD:
            self.clock.now += int(self.queries[-1]["wait_seconds"])
            return 200, {}, PENDING
        return step if isinstance(step, tuple) else (200, {}, step)

    def published(self) -> list[Any]:
        return [body for _, path, _, body in self.requests if path == "/api/v1/events"]


@pytest.fixture
def inbox(clock: FakeClock) -> ScriptedInbox:
    return ScriptedInbox(clock)


def completed(result: Any) -> dict[str, Any]:
    return {"event_id": EVENT, "status": "completed", "result": result}


def ask(client: Client, payload: Any = None, **options: Any) -> Any:
    return client.ask("reviewer", payload or {}, project="demo", **options)


@pytest.mark.parametrize("result", [{"ok": True}, None, False, 0, "", 10**30])
def test_ask_takes_one_token_and_two_requests(
    inbox: ScriptedInbox, client: Client, result: Any
) -> None:
    inbox.script = [completed(result)]
    assert ask(client) == result
    paths = [path for _, path, _, _ in inbox.requests]
    assert paths == ["/oauth/token", "/api/v1/events", f"/api/v1/events/{EVENT}"]


def test_type_defaults_to_the_payload_and_then_to_request(
    inbox: ScriptedInbox, client: Client
) -> None:
    inbox.script = [completed(1)]
    ask(client)
    ask(client, {"type": "review"})
    ask(client, {"type": "review"}, type="other")
    assert [body.get("type") for body in inbox.published()] == ["request", None, "other"]


def test_long_polls_end_at_the_deadline_and_the_result_can_be_fetched_later(
    inbox: ScriptedInbox, client: Client, clock: FakeClock
) -> None:
    inbox.script = [HELD]
    with pytest.raises(AskTimedOut, match=EVENT) as raised:
        ask(client, timeout=70.5)
    assert [query["wait_seconds"] for query in inbox.queries] == ["30", "30", "11"]
    assert clock.slept == []
    inbox.script = [completed("late")]
    assert client.wait_for_result(raised.value.event_id, timeout=0) == "late"


def test_outage_longer_than_the_retry_policy_is_survived(
    inbox: ScriptedInbox, client: Client
) -> None:
    lost = iter(range(8))

    def lose_response(_method: str, path: str, _reply: Reply) -> None:
        if path == "/api/v1/events" and next(lost, None) is not None:
            raise ConnectionBroken

    inbox.after = lose_response
    inbox.script = [*[ConnectionBroken()] * 8, problem(503, "overloaded"), completed(1)]
    assert ask(client, timeout=None) == 1
    assert (len(inbox.published()), len(inbox.rows)) == (9, 1)


def test_outage_ends_at_the_deadline(
    inbox: ScriptedInbox, client: Client, clock: FakeClock
) -> None:
    inbox.script = [ConnectionBroken()]
    with pytest.raises(AskTimedOut, match="The last request failed") as raised:
        ask(client, timeout=10)
    assert (raised.value.event_id, sum(clock.slept)) == (EVENT, pytest.approx(10))

    def refuse(*_: object) -> None:
        raise ConnectionBroken

    inbox.before = refuse  # Now not even a token is available.
    with pytest.raises(Unreachable):
        ask(make_client(inbox, clock), timeout=1)
    assert sum(clock.slept) == pytest.approx(11)


def test_server_that_does_not_wait_is_not_polled_in_a_busy_loop(
    inbox: ScriptedInbox, client: Client
) -> None:
    inbox.script = [PENDING]
    with pytest.raises(AskTimedOut):
        ask(client, timeout=20)
    assert len(inbox.queries) < 20


def test_other_errors_are_raised_at_once(inbox: ScriptedInbox, client: Client) -> None:
    inbox.script = [problem(404, "not-found")]
    with pytest.raises(NotFound):
        client.wait_for_result(EVENT)
    assert len(inbox.queries) == 1


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        (
            {"status": "quarantined", "last_error": LAST_ERROR},
            "attempts_exhausted: KeyError: \x1b[2J",
        ),
        ({"status": "cancelled", "cancel_reason": "superseded"}, "superseded"),
        ({"status": "expired", "expiry_reason": "retention"}, "retention"),
    ],
)
def test_event_that_ends_without_a_result_raises_with_the_reason(
    inbox: ScriptedInbox, client: Client, fields: dict[str, Any], reason: str
) -> None:
    inbox.script = [{"event_id": EVENT, **fields}]
    with pytest.raises(AskFailed) as raised:
        ask(client)
    error = raised.value
    assert (error.status, error.reason, error.event_id) == (fields["status"], reason, EVENT)
    assert str(error).isprintable()


@pytest.mark.parametrize(
    "arguments",
    [
        {"payload": {}},
        {"to": "a", "capability": "b", "payload": {}},
        {"to": "a", "payload": "text"},
        {"to": "a", "payload": {}, "timeout": -1},
        {"to": "a", "payload": {}, "timeout": math.nan},
        {"capability": "b", "payload": {}, "priority": 0},
    ],
)
def test_invalid_arguments_send_nothing(
    inbox: ScriptedInbox, client: Client, arguments: dict[str, Any]
) -> None:
    with pytest.raises(ConfigurationError):
        client.ask(**arguments)
    assert inbox.requests == []


def test_directory_uses_the_default_token_and_follows_empty_pages(
    inbox: ScriptedInbox, client: Client
) -> None:
    inbox.script = [
        {"agents": [{"agent_id": "agt_1", "name": "one"}], "next_page_token": "p2"},
        {"agents": [], "next_page_token": "p3"},
        {"agents": [{"agent_id": "agt_2", "name": "two"}], "next_page_token": None},
    ]
    assert [entry.name for entry in client.agents.list(capability="c")] == ["one", "two"]
    assert inbox.queries[-1] == {"capability": "c", "limit": "100", "page_token": "p3"}
    scopes = [body.get("scope") for _, path, _, body in inbox.requests if path == "/oauth/token"]
    assert scopes == [None]


def test_causation_comes_from_the_field_the_block_or_the_environment(
    inbox: ScriptedInbox, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def publish(**fields: Any) -> None:
        client.publish(Publication(recipients=["a"], project="demo", payload={}, **fields))

    publish()
    monkeypatch.setenv("RESTANTE_EVENT_ID", "evt_parent")
    publish()
    with caused_by("evt_block"):
        publish()
        publish(causation_id="own")
        with caused_by(None):
            publish()
    causes = [body.get("causation_id") for body in inbox.published()]
    assert causes == [None, "evt_parent", "evt_block", "own", None]


def test_require_person_returns_the_proof_or_fails(inbox: ScriptedInbox, client: Client) -> None:
    person, result = {"id": "opr_1", "email": "ops@example.com"}, {"decision": "accept", "value": 1}
    inbox.script = [completed(result) | {"answered_by": person}]
    assert ask(client, require_person=True) == result | {"answered_by": person}
    assert ask(client) == result
    inbox.script = [completed(result | {"answered_by": person})]
    with pytest.raises(AskFailed, match="No person answered") as failure:
        ask(client, require_person=True)
    assert (failure.value.status, failure.value.event_id) == ("unverified", EVENT)
    with pytest.raises(AskFailed, match="unverified"):
        client.wait_for_result(EVENT, require_person=True)
    with pytest.raises(ConfigurationError, match="require_person cannot be combined"):
        client.ask(capability="review", payload={}, require_person=True)
