"""The fetcher and the reader back off while access is denied, and log it once."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import pytest

from restante_agent import Reader, RestanteError
from restante_agent.errors import (
    InsufficientScope,
    InvalidClient,
    InvalidScope,
    OAuthError,
    Unauthenticated,
    parse_error,
)
from restante_agent.worker.backoff import (
    MAX_BACKOFF_SECONDS,
    SCOPE_RETRY_SECONDS,
    AccessLog,
    PollSchedule,
    ReconnectBackoff,
)
from restante_agent.worker.journal import Position
from tests.sdk.python.agents import ManualFetcher, claim_requests
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import Reply, problem
from tests.sdk.python.fake_server import make_client
from tests.sdk.python.faults import AccessDenial, pass_through
from tests.support.clock import FakeClock


def logged(caplog: pytest.LogCaptureFixture, prefix: str) -> list[str]:
    return [r.getMessage() for r in caplog.records if r.getMessage().startswith(prefix)]


def test_denied_claims_back_off_and_resume(
    make_fetcher: Callable[..., ManualFetcher],
    inbox: FakeInbox,
    clock: FakeClock,
    deny_access: AccessDenial,
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO, "restante_agent")
    run = make_fetcher()
    run.once()
    inbox.publish()
    inbox.before, started, request_count = deny_access, clock.now, len(inbox.requests)
    for _ in range(30):
        assert run.once() == 0
        run.state.schedule.wake()  # A wake-up must not shorten the backoff.
    assert 30 * 10 < clock.now - started < 30 * MAX_BACKOFF_SECONDS
    # Each round sends at most a claim, a token request and a second claim.
    assert len(inbox.requests) - request_count <= 30 * 3
    assert len(logged(caplog, "Access denied for claiming")) == 1
    inbox.before = pass_through
    assert run.once() == 1
    assert len(logged(caplog, "Access restored for claiming")) == 1


def test_each_new_denial_reason_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    access = AccessLog("claiming")
    for error in (
        InvalidClient("invalid_client", "disabled"),
        InvalidClient("invalid_client", "disabled"),
        InvalidScope("invalid_scope", "nothing is granted"),
        parse_error(*problem(401, "unauthenticated", detail="No valid access token.")[:2], b"{}"),
        InvalidScope("invalid_scope", "nothing is granted"),
    ):
        access.denied(error)
    assert len(logged(caplog, "Access denied")) == 4
    access.granted()
    access.granted()
    assert len(logged(caplog, "Access restored")) == 1


@pytest.mark.parametrize("waits_for_access", [True, False])
def test_denial_before_any_access_is_raised(
    make_fetcher: Callable[..., ManualFetcher],
    inbox: FakeInbox,
    deny_access: AccessDenial,
    *,
    waits_for_access: bool,
) -> None:
    run = make_fetcher(waits_for_access=waits_for_access)
    inbox.before = deny_access
    with pytest.raises((OAuthError, Unauthenticated, InsufficientScope)):
        run.once()


def test_run_until_empty_does_not_wait_for_access(
    make_fetcher: Callable[..., ManualFetcher],
    inbox: FakeInbox,
    deny_access: AccessDenial,
) -> None:
    run = make_fetcher(waits_for_access=False)
    run.once()
    inbox.before = deny_access
    with pytest.raises(RestanteError):
        run.once()


def test_denied_project_does_not_block_the_others(
    make_fetcher: Callable[..., ManualFetcher],
    inbox: FakeInbox,
    clock: FakeClock,
    caplog: pytest.LogCaptureFixture,
) -> None:
    run = make_fetcher(projects=("a", "demo"))
    run.once()

    def deny_project(_method: str, path: str, body: Any) -> Reply | None:
        if path.endswith("/claim") and "a" in body["projects"]:
            return problem(403, "insufficient-scope", required_scope="agent:a:claim")
        return None

    inbox.before = deny_project
    inbox.publish()
    before = clock.now
    assert [run.once(), run.once()] == [0, 1]
    assert clock.now - before < SCOPE_RETRY_SECONDS / 2
    assert claim_requests(inbox)[-1]["projects"] == ["demo"]
    clock.now += 2 * SCOPE_RETRY_SECONDS
    assert run.once() == 0
    assert claim_requests(inbox)[-1]["projects"] == ["a", "demo"]
    inbox.before = pass_through
    clock.now += 2 * SCOPE_RETRY_SECONDS
    run.once()
    assert claim_requests(inbox)[-1]["projects"] == ["a", "demo"]
    assert len(logged(caplog, "Access denied")) == len(logged(caplog, "Access restored")) == 1


def test_agent_without_read_scope_can_claim(
    make_fetcher: Callable[..., ManualFetcher], inbox: FakeInbox, clock: FakeClock
) -> None:
    """Fetching the head, and the state after a 410, is optional."""

    def no_read(_method: str, path: str, _body: Any) -> Reply | None:
        if path.endswith(("/stats", "/state")):
            return problem(403, "insufficient-scope", required_scope="agent:demo:read")
        return None

    inbox.before = no_read
    run = make_fetcher()
    run.once()
    clock.now += 700
    inbox.publish()
    assert run.once() == 1
    run.fetcher._position = Position(1, "ep_1")
    inbox.epoch = "ep_2"
    inbox.publish()
    assert [run.once(), run.once()] == [0, 1]
    assert inbox.count("/state") == 1


def test_denied_stream_backs_off_and_never_reconnects_immediately() -> None:
    backoff = ReconnectBackoff(random=Random(1))
    waits = [backoff.after_denial() for _ in range(12)]
    for number, wait in enumerate(waits):
        ceiling = min(MAX_BACKOFF_SECONDS, 2.0**number)
        assert ceiling / 2 <= wait <= ceiling


def test_reader_waits_for_access_only_if_it_had_access(
    inbox: FakeInbox,
    clock: FakeClock,
    tmp_path: Path,
    deny_access: AccessDenial,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A long poll ends with 401 when its grant is revoked, and so do later reads."""
    client = make_client(inbox, clock)
    denials = 0

    def sleep(seconds: float) -> None:
        nonlocal denials
        clock.sleep(seconds)
        denials += 1
        if denials == 20:
            inbox.before = pass_through
            inbox.publish()

    reader = Reader(client, state_dir=tmp_path, _sleep=sleep, _random=Random(1))
    inbox.publish()
    pages = reader.pages()
    assert len(next(pages).events) == 1
    inbox.before, started = deny_access, clock.now
    assert [e.payload["n"] for e in next(pages).events] == [2]
    assert clock.now - started > 200
    assert (
        len(logged(caplog, "Access denied for reading"))
        == len(logged(caplog, "Access restored for reading"))
        == 1
    )
    reader.close()
    inbox.before = deny_access
    fresh = Reader(make_client(inbox, clock), state_dir=tmp_path, _sleep=sleep)
    with pytest.raises((OAuthError, Unauthenticated, InsufficientScope)):
        next(fresh.pages())
    fresh.close()


def test_worker_without_a_scope_tries_again_within_30_seconds() -> None:
    error = InvalidScope("invalid_scope", "This client has no scope in any project.")
    schedule, backoff = PollSchedule(random=Random(1), now=0), ReconnectBackoff(random=Random(1))
    for _ in range(50):
        schedule.claim_failed(error, now=0)
        assert max(schedule.due_at(), backoff.after_denial(error)) < 30
