"""`Client`: tokens, retries and typed errors."""

from __future__ import annotations

import pytest

from restante_agent import (
    AttemptFailed,
    Client,
    ConfigurationError,
    CursorGone,
    NotFound,
    Publication,
    RateLimited,
    StaleClaim,
    Unreachable,
)
from restante_agent.errors import InvalidClient, Unauthenticated, UnexpectedResponse
from restante_agent.types import RetryPolicy
from tests.sdk.python.fake_inbox import FakeInbox, request_bodies
from tests.sdk.python.fake_responses import AGENT, BASE, problem
from tests.sdk.python.fake_server import ConnectionBroken, make_client
from tests.sdk.python.faults import fail_first, lose_first
from tests.support.clock import FakeClock

pytestmark = pytest.mark.quick


def test_publish_claim_and_ack(inbox: FakeInbox, client: Client) -> None:
    published = client.publish(
        Publication(recipients=[AGENT], project="demo", type="note", payload={"text": "Grüße"})
    )
    claim = client.claim(limit=5, consumer="c")
    (event,) = claim.events
    assert event.event_id == published.events[0].event_id
    assert event.payload == {"text": "Grüße"}
    assert (event.claim_generation, event.attempts) == (1, 1)
    assert event.raw["unheard_of"] is True
    acked = client.ack(event.event_id, event.claim_generation, result={"ok": True})
    assert acked.status == "completed"
    assert inbox.rows[event.event_id].result == {"ok": True}
    assert client.inbox.stats().claimable == 0
    assert client.server_version == "0.1.0"


def test_token_is_reused_until_shortly_before_expiry(
    inbox: FakeInbox, client: Client, clock: FakeClock
) -> None:
    client.inbox.stats()
    clock.now += 539
    client.inbox.stats()
    assert inbox.tokens_issued == 1
    clock.now += 2  # A token lasts 600 s and is renewed 60 s early.
    client.inbox.stats()
    assert inbox.tokens_issued == 2


def test_rejected_token_is_replaced_once(inbox: FakeInbox, client: Client) -> None:
    client.inbox.stats()
    inbox.rejected_tokens.add("token-1")
    assert client.inbox.stats().epoch == "ep_1"
    assert inbox.tokens_issued == 2
    inbox.rejected_tokens |= {f"token-{n}" for n in range(10)}
    with pytest.raises(Unauthenticated):
        client.inbox.stats()
    assert inbox.tokens_issued == 3


def test_publish_requests_the_publish_scope(inbox: FakeInbox, client: Client) -> None:
    client.inbox.stats()
    client.publish_many(
        [Publication(recipients=[AGENT], project=p, type="t", payload={}) for p in ("b", "a", "b")]
    )
    asked = [body.get("scope") for body in request_bodies(inbox, "/oauth/token")]
    assert asked == [None, "agent:a:publish agent:b:publish"]


def test_explicit_scope_is_used_for_every_token(inbox: FakeInbox, clock: FakeClock) -> None:
    client = make_client(inbox, clock, scope="agent:demo:publish agent:demo:read")
    client.inbox.stats()
    client.publish(Publication(recipients=[AGENT], project="demo", type="t", payload={}))
    assert [b["scope"] for b in request_bodies(inbox, "/oauth/token")] == [
        "agent:demo:publish agent:demo:read"
    ]


@pytest.mark.parametrize("how", ["before", "after"])
def test_retried_publish_reuses_its_idempotency_key(
    inbox: FakeInbox, client: Client, how: str
) -> None:
    if how == "before":
        fail_first(inbox, "/events", ConnectionBroken, problem(503, "outcome-unknown"))
    else:
        lose_first(inbox, "/events")
    published = client.publish(
        Publication(recipients=[AGENT], project="demo", type="t", payload={})
    )
    keys = [h["idempotency-key"] for _, p, h, _ in inbox.requests if p.endswith("/events")]
    assert len(keys) >= 2
    assert set(keys) == {published.idempotency_key}
    assert len(inbox.rows) == 1
    assert published.replayed is (how == "after")


def test_retried_claim_reuses_its_claim_id(inbox: FakeInbox, client: Client) -> None:
    inbox.publish()
    inbox.publish()
    lose_first(inbox, "/claim")
    claim = client.claim(limit=1, consumer="c")
    assert len(claim.events) == 1
    ids = [body["claim_id"] for body in request_bodies(inbox, "/claim")]
    assert ids == [claim.claim_id] * 2
    assert sorted(inbox.statuses().values()) == ["claimed", "pending"]
    client.claim(limit=1)
    assert request_bodies(inbox, "/claim")[-1]["claim_id"] != claim.claim_id


def test_retried_release_is_not_reported_as_stale(inbox: FakeInbox, client: Client) -> None:
    event_id = inbox.publish()
    client.claim()
    lose_first(inbox, "/release")
    released = client.release(event_id, 1, error=AttemptFailed("boom", "it broke"))
    assert released.status == "pending"
    assert inbox.rows[event_id].effects == ["release"]
    with pytest.raises(StaleClaim) as stale:  # A new call does get StaleClaim.
        client.release(event_id, 1)
    assert stale.value.reason == "released"
    assert stale.value.current_generation == 1


def test_retry_after_is_never_shortened(inbox: FakeInbox, client: Client, clock: FakeClock) -> None:
    fail_first(
        inbox, "/stats", problem(429, "rate-limited", retry_after=7), problem(503, "overloaded")
    )
    client.inbox.stats()
    named, own = clock.slept
    assert 7 <= named <= 7 * 1.25
    assert 0 <= own <= 1


def test_retry_after_beyond_the_budget_raises(
    inbox: FakeInbox, client: Client, clock: FakeClock
) -> None:
    fail_first(inbox, "/stats", problem(429, "rate-limited", retry_after=300))
    with pytest.raises(RateLimited) as limited:
        client.inbox.stats()
    assert limited.value.retry_after_seconds == 300
    assert clock.slept == []


def test_inbox_full_is_not_retried(inbox: FakeInbox, client: Client) -> None:
    fail_first(inbox, "/events", problem(429, "inbox-full", recipients=[AGENT], retry_after=1))
    with pytest.raises(Exception, match="inbox-full") as full:
        client.publish(Publication(recipients=[AGENT], project="demo", type="t", payload={}))
    assert full.value.recipients == (AGENT,)  # type: ignore[attr-defined]  # the error is an InboxFull
    assert inbox.count("/events") == 1


def test_attempts_are_bounded(inbox: FakeInbox, clock: FakeClock) -> None:
    client = make_client(inbox, clock, max_retries=RetryPolicy(attempts=3))
    fail_first(inbox, "/stats", *[ConnectionBroken] * 9)
    with pytest.raises(Unreachable):
        client.inbox.stats()
    assert inbox.count("/stats") == 3


def test_cursor_gone_has_the_recovery_fields(inbox: FakeInbox, client: Client) -> None:
    inbox.head, inbox.oldest = 20, 9
    with pytest.raises(CursorGone) as gone:
        client.events.list(3)
    problem_ = gone.value
    assert (problem_.reason, problem_.oldest_cursor, problem_.head) == ("retention", 9, 20)
    assert problem_.epoch == "ep_1"
    assert problem_.lost == {"from": 1, "to": 9, "count": 9, "unsettled": 1}
    with pytest.raises(NotFound):  # The fake has no state yet.
        client.inbox.state(problem_.state_url)
    inbox.has_state = True
    state = client.inbox.state(problem_.state_url)
    assert (state.cursor, state.epoch) == (20, "ep_1")
    with pytest.raises(CursorGone) as other:
        client.claim(epoch="ep_0")
    assert other.value.lost is None


def test_link_to_another_origin_gets_no_token(client: Client) -> None:
    for url in ("https://elsewhere.example/state", "//elsewhere.example/x", "state"):
        with pytest.raises(UnexpectedResponse):
            client.inbox.state(url)
    with pytest.raises(NotFound):
        client.inbox.state(f"{BASE}/api/v1/agents/{AGENT}/state")


def test_wrong_secret_raises_invalid_client_without_retry(
    inbox: FakeInbox, clock: FakeClock
) -> None:
    client = make_client(inbox, clock)
    object.__setattr__(client.session.credentials, "client_secret", "wrong")
    with pytest.raises(InvalidClient):
        client.inbox.stats()
    assert inbox.count("/token") == 1
    assert clock.slept == []


def test_non_json_response_suggests_checking_the_url(inbox: FakeInbox, client: Client) -> None:
    fail_first(inbox, "/stats", (200, {"content-type": "text/html"}, b"<html>"))
    with pytest.raises(UnexpectedResponse, match="check the URL"):
        client.inbox.stats()


def test_proxy_error_page_is_retried_as_a_server_failure(inbox: FakeInbox, client: Client) -> None:
    fail_first(inbox, "/stats", (502, {"content-type": "text/html"}, b"<html>"))
    assert client.inbox.stats().pending == 0


def test_repr_contains_no_secrets(client: Client) -> None:
    client.inbox.stats()
    text = repr(client.session) + repr(client.session.shared.tokens)
    assert "s3cret" not in text
    assert "token-1" not in text


@pytest.mark.parametrize(
    "url",
    ["ftp://x", "inbox.example", "http://inbox.example", "https://a:b@c", "https://x.example/api"],
)
def test_unsafe_base_url_is_rejected(url: str) -> None:
    with pytest.raises(ConfigurationError):
        Client(url, AGENT, "x")


def test_id_cannot_escape_its_path_segment(client: Client, inbox: FakeInbox) -> None:
    for event_id in ("", ".."):
        with pytest.raises(ConfigurationError):
            client.ack(event_id, 1)
    with pytest.raises(NotFound):
        client.ack("evt_1/../../x", 1)
    assert inbox.count("/x") == 0
