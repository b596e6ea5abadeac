"""Test the console's live update stream."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from sqlalchemy import func, select, update

from restante.auth.login.sessions import Watcher
from restante.context import SessionTimeouts
from restante.notifications.console_feed import Topic
from restante.notifications.streams import MAX_STREAMS_PER_AGENT, EndReason, Stream
from restante.permissions.roles import Role
from restante.storage.tables.accounts import operator
from restante.storage.tables.notifications import notification
from restante_server.jobs.streams import ConsoleFeedJob, ConsoleHeartbeatJob
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.support.world import Caller, World

Opened = tuple[Stream[Watcher], Iterator[bytes]]


def open_live_stream(world: World, browser: Browser) -> Opened:
    """Open a stream that lasts for the rest of the test, and return it with its frames."""
    before = {stream.stream_id for stream in world.state.console_streams.all()}
    response = browser.get("/live")
    assert (response.status_code, response.mimetype) == (200, "text/event-stream")
    (stream,) = [item for item in world.state.console_streams.all() if item.stream_id not in before]
    frames: Iterator[bytes] = iter(response.response)  # type: ignore[arg-type] # as it is passed on
    world.app.extensions.setdefault("opened", []).append(frames)
    return stream, frames


def parse_frame(frame: bytes) -> tuple[str, dict[str, object]]:
    """Return the event name and data of an SSE frame."""
    fields = dict(line.split(": ", 1) for line in frame.decode().strip().splitlines())
    return fields["event"], json.loads(fields["data"])


def reason(stream: Stream[Watcher]) -> EndReason | None:
    return None if stream.ending is None else stream.ending.reason


def count_notifications(world: World) -> int:
    counted = select(func.count()).select_from(notification)
    found: int = world.state.database.run(lambda s: s.execute(counted).scalar_one())
    return found


@pytest.fixture
def feed_job(world: World) -> ConsoleFeedJob:
    here = world.state
    return ConsoleFeedJob(here.database, here.console_changes, here.console_streams)


@pytest.fixture
def heartbeat_job(world: World) -> ConsoleHeartbeatJob:
    return ConsoleHeartbeatJob(world.state.database, world.state.console_streams)


def test_change_notifies_only_streams_of_its_tenant(
    world: World, alice: Caller, bob: Caller, feed_job: ConsoleFeedJob
) -> None:
    world.tenant("rival", "main")
    ours, frames = open_live_stream(world, signed_in(world, role=Role.TENANT_ADMIN))
    theirs, _ = open_live_stream(world, signed_in(world, tenant="rival", email="r@example.com"))
    assert parse_frame(next(frames))[0] == "ready"
    feed_job.run_once()  # Flush the changes from the setup.
    ours.take_topics()
    ours.consume()
    alice.publish(bob)
    assert feed_job.run_once()["notified"] == 1
    assert not theirs.notified
    assert parse_frame(next(frames)) == ("changed", {"topics": ["events"]})
    browser = signed_in(world, role=Role.TENANT_ADMIN, email="b@example.com")
    browser.get(f"/inboxes/{bob.id}")
    assert browser.send(f"/inboxes/{bob.id}/pause").status_code == 303
    assert feed_job.run_once()["notified"] == 1
    assert parse_frame(next(frames)) == ("changed", {"topics": ["agents"]})


def test_figures_topic_is_sent_periodically(world: World, feed_job: ConsoleFeedJob) -> None:
    _, frames = open_live_stream(world, signed_in(world))
    next(frames)
    assert sum(feed_job.run_once()["by_time"] for _ in range(15)) == 1
    assert Topic.FIGURES in parse_frame(next(frames))[1]["topics"]


def test_only_maintenance_is_notified_without_active_sessions(
    world: World, alice: Caller, bob: Caller, feed_job: ConsoleFeedJob
) -> None:
    signed_in(world)
    alice.publish(bob)
    before = count_notifications(world)
    world.pass_time(SessionTimeouts().idle.total_seconds() + 1)
    assert feed_job.run_once()["notified"] == 0
    assert count_notifications(world) == before + 1


@pytest.mark.parametrize("what", ["signed out", "idle", "role", "disabled"])
def test_stream_ends_at_next_heartbeat_after_session_ends(
    world: World, heartbeat_job: ConsoleHeartbeatJob, what: str
) -> None:
    browser, other = signed_in(world), signed_in(world, email="b@example.com")
    stream, frames = open_live_stream(world, browser)
    theirs, _ = open_live_stream(world, other)
    mine = operator.c.email == "ops@example.com"
    if what == "signed out":
        browser.get("/account")
        browser.send("/sign-out")
    elif what == "idle":
        world.pass_time(SessionTimeouts().idle.total_seconds() - 120)
        other.get("/account")
        world.pass_time(240)
    else:
        values = {"role": {"role": "tenant_admin"}, "disabled": {"status": "disabled"}}[what]
        change = update(operator).where(mine).values(values)
        world.state.database.run(lambda s: s.execute(change))
    for item in (stream, theirs):
        item.heartbeat_at = 0.0
    assert heartbeat_job.run_once() == {"beats": 1, "revoked": 1}
    assert (reason(stream), reason(theirs)) == (EndReason.REVOKED, None)
    next(frames)
    assert parse_frame(next(frames)) == ("revoked", {})
    assert world.state.console_streams.get(stream.stream_id) is None


def test_stream_limit_closes_the_sessions_oldest_stream(world: World) -> None:
    browser = signed_in(world)
    theirs, _ = open_live_stream(world, signed_in(world, email="b@example.com"))
    mine = [open_live_stream(world, browser)[0] for _ in range(MAX_STREAMS_PER_AGENT + 1)]
    assert [reason(item) for item in mine] == [EndReason.REPLACED] + [None] * MAX_STREAMS_PER_AGENT
    assert reason(theirs) is None


def test_shutdown_sends_a_reconnect_event(world: World) -> None:
    _, frames = open_live_stream(world, signed_in(world))
    next(frames)
    world.state.hub.drain()
    event, data = parse_frame(next(frames))
    assert (event, data["reason"]) == ("reconnect", "shutdown")
    assert list(frames) == []


def test_stream_requires_a_session_and_is_not_cached(world: World) -> None:
    stranger = Browser(world)
    assert stranger.get("/live").status_code == 303
    assert stranger.get("/live", headers={"HX-Request": "true"}).status_code == 401
    assert len(world.state.console_streams) == 0
    browser = signed_in(world)
    open_live_stream(world, browser)
    assert "no-store" in browser.answer.headers["Cache-Control"]
    assert browser.answer.headers["Content-Security-Policy"].startswith("default-src 'none'")
    assert browser.ask("HEAD", "/live").status_code == 200
    assert len(world.state.console_streams) == 1


def test_wu_016_live_refresh_does_not_extend_the_session(world: World) -> None:
    browser = signed_in(world)
    world.pass_time(SessionTimeouts().idle.total_seconds() - 60)
    assert browser.get("/quarantine", headers={"Restante-Live": "1"}).status_code == 200
    open_live_stream(world, browser)
    world.pass_time(90)
    headers = {"Restante-Live": "1", "HX-Request": "true"}
    response = browser.get("/quarantine", headers=headers)
    assert (response.status_code, response.headers["HX-Redirect"]) == (401, "/sign-in")


@pytest.mark.parametrize(
    "headers",
    [{"Origin": "https://evil.example"}, {"Origin": "null"}, {"Sec-Fetch-Site": "same-site"}],
)
def test_stream_refuses_a_foreign_origin(world: World, headers: dict[str, str]) -> None:
    browser = signed_in(world)
    assert browser.get("/live", headers=headers).status_code == 403
    assert not world.state.console_streams.all()
    own = {"Origin": world.state.settings.public_url, "Sec-Fetch-Site": "same-origin"}
    assert browser.ask("HEAD", "/live", headers=own).status_code == 200
