"""Test SSE streams on gunicorn: within a worker, across workers and across hosts."""

from __future__ import annotations

import tempfile
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest
from sqlalchemy import text

from restante.storage.transaction import Database
from testkit.serving import RestanteProcess, Served, environment
from testkit.waiting import wait_until
from tests.acceptance.conftest import Serve, SetUp, upgraded
from tests.acceptance.stage import Stage, call
from tests.support.databases import create_empty

METRIC_NAMES = {
    "inbox_depth_per_agent",
    "oldest_pending_age_seconds",
    "lease_expirations_total",
    "lease_expiration_rate",
    "delivery_latency_ms",
    "completion_seconds",
    "claims_total",
    "claims_empty_with_claimable_total",
    "attempts_failed_total",
    "deadlock_retries_total",
    "stale_settles_total",
    "quarantined_total",
    "oldest_expired_lease_age_seconds",
    "streams_open",
    "rings_total",
    "callback_attempts_total",
    "http_request_seconds",
    "sample_age_seconds",
}


@pytest.fixture
def short_folder() -> Iterator[Path]:
    """A folder whose path leaves room for a socket's name."""
    with tempfile.TemporaryDirectory() as folder:
        yield Path(folder)


@pytest.fixture(scope="module")
def served(
    backend: str, worker_folder: Path, worker_name: str
) -> Iterator[tuple[Database, Served]]:
    """A shared server with default settings, and two workers except on SQLite."""
    url = create_empty(backend, f"restante_{worker_name}_streams", worker_folder)
    database = upgraded(url)
    one = Served(
        url,
        log=worker_folder / "streams.log",
        workers=1 if backend == "sqlite" else 2,
        settings={"RESTANTE_INSTANCE": str(worker_folder / f"instance-{backend}")},
    )
    one.wait_until_ready()
    yield database, one
    one.process.kill_group()
    database.engine.dispose()


@pytest.fixture
def here(served: tuple[Database, Served]) -> Iterator[Stage]:
    """A new tenant on the shared server."""
    created = Stage(*served)
    yield created
    created.close()


def test_stream_sends_ready_then_notifications(here: Stage) -> None:
    stream = here.listen()
    ready = stream.wait_for("ready")
    assert stream.status == 200
    head = {
        line.split(": ")[0].lower(): line.split(": ")[1].strip()
        for line in stream.head.splitlines()[1:]
    }
    assert head["content-type"] == "text/event-stream"
    assert head["cache-control"] == "no-cache, no-transform"
    assert head["x-accel-buffering"] == "no"
    assert ready.fields["retry"].isdigit()
    assert (ready.data["head"], ready.data["claimable"]) == (0, 0)
    assert ready.data["heartbeat_seconds"] == 30
    assert not stream.of("inbox_updated")
    here.publish()
    assert stream.wait_for("inbox_updated").data == {"cursor_hint": 1}
    # The notification repeats until the event is claimed.
    assert stream.wait_for("inbox_updated", count=2).data == {"cursor_hint": 1}
    assert len(here.claim()) == 1
    assert all("id" not in frame.fields for frame in stream.frames)


def test_waiting_events_notify_on_connect(here: Stage) -> None:
    here.publish()
    first = here.listen()
    assert first.wait_for("ready").data["claimable"] == 1
    assert first.wait_for("inbox_updated").data == {"cursor_hint": 1}
    here.claim()
    read, behind = here.listen("?after_cursor=1"), here.listen("?after_cursor=0")
    behind.wait_for("inbox_updated")
    read.wait_for("ready")
    assert not read.of("inbox_updated")


def test_subscribe_rejects_unauthorized_and_invalid_requests(here: Stage) -> None:
    address = here.address("subscribe")
    assert call(address)[0] == 401
    assert call(f"{address}?access_token={here.token(here.agent)}")[0] in (400, 401)
    other = here.enrol("b")
    assert call(here.address("subscribe", agent=other), here.token(here.agent))[0] == 404
    assert call(address, here.token(here.producer))[0] == 404
    status, body = call(f"{address}?after_cursor=x", here.token(here.agent))
    assert (status, body["errors"][0]["pointer"]) == (422, "after_cursor")
    assert here.listen(method="HEAD").status == 200
    assert call(here.address("inbox/stats"), here.token(here.agent))[1]["streams"] == 0


def test_streams_on_all_workers_are_notified(here: Stage) -> None:
    streams = [here.listen() for _ in range(6)]
    for stream in streams:
        stream.wait_for("ready")
    for round_number in range(1, 4):
        here.publish()
        for stream in streams:
            stream.wait_for_ring(round_number)
        here.claim()


@pytest.mark.servers_only
def test_other_host_is_notified_through_the_database(
    stage: SetUp, serve: Serve, migrated_database_url: str, short_folder: Path
) -> None:
    here = stage()
    # A separate runtime directory simulates another host.
    apart = {"XDG_RUNTIME_DIR": str(short_folder), "RESTANTE_PUBLIC_URL": here.served.url}
    there = serve(migrated_database_url, settings={**here.served.settings, **apart})
    stream = here.listen(url=there.url)
    stream.wait_for("ready")
    for number in range(1, 6):
        here.publish()
        stream.wait_for_ring(number)
        here.claim()
    # On a slow machine the sweep may notify first, which the metric does not count.
    wait_until(lambda: read_metrics(there)["rings_total"] > 0, "rings by the tailer")


def test_stream_sends_heartbeats_and_closes_when_revoked(stage: SetUp) -> None:
    here = stage(RESTANTE_HEARTBEAT_SECONDS="1")
    stream = here.listen()
    assert stream.wait_for("ready").data["heartbeat_seconds"] == 1
    beats = [stream.wait_for("heartbeat", count=n) for n in (1, 2, 3)]
    assert beats[0].data == {}
    disable = text("UPDATE restante_principal SET status = 'disabled' WHERE kind = 'agent'")
    here.database.run(lambda session: session.execute(disable))
    stream.wait_for("revoked")
    assert stream.ended.wait(30)
    assert call(here.address("subscribe"), here.token(here.agent))[0] == 401


def test_the_ninth_stream_closes_the_oldest(here: Stage) -> None:
    streams = []
    for _ in range(9):
        streams.append(here.listen())
        streams[-1].wait_for("ready")
    body = streams[0].wait_for("reconnect").data
    assert body["reason"] == "replaced"
    assert streams[0].ended.wait(30)
    assert not any(stream.of("reconnect") for stream in streams[1:])


def test_open_streams_hold_no_database_connection(stage: SetUp) -> None:
    here = stage(RESTANTE_DATABASE_SLOTS="2")
    agents = [here.enrol(f"x{n}") for n in range(5)]
    for agent in agents:
        for _ in range(8):
            here.listen(agent=agent).wait_for("ready")
    for _ in range(5):
        here.publish()
        assert len(here.claim()) == 1


def test_disconnected_stream_is_no_longer_counted(here: Stage) -> None:
    stream = here.listen()
    stream.wait_for("ready")

    def streams() -> int:
        body: int = call(here.address("inbox/stats"), here.token(here.agent))[1]["streams"]
        return body

    wait_until(lambda: streams() == 1, "the stream to be counted")
    stream.close()
    wait_until(lambda: streams() == 0, "the stream to be missed")


@pytest.mark.servers_only
def test_separate_maintenance_process_notifies_web_workers(
    stage: SetUp, migrated_database_url: str, tmp_path: Path
) -> None:
    here = stage(RESTANTE_MAINTENANCE="off")
    maintainer = RestanteProcess(
        ["maintain"],
        log=tmp_path / "maintain.log",
        env=environment(migrated_database_url, here.served.settings),
    )
    wait_until(
        lambda: "maintenance_started" in maintainer.tail(), "the maintainer", timeout_seconds=60
    )
    stream = here.listen()
    stream.wait_for("ready")
    here.publish(delay_seconds=3)
    # Only the maintenance process runs timers, so it must deliver the delayed event.
    stream.wait_for_ring(1)
    wait_until(
        lambda: read_metrics(here.served)["rings_total"] > 0, "its ring, not only the sweep's"
    )
    assert maintainer.stop() == 0


def test_all_metrics_are_exported_from_startup(here: Stage) -> None:
    with urllib.request.urlopen(f"{here.served.url}/metrics") as response:
        types = [
            line for line in response.read().decode().splitlines() if line.startswith("# TYPE")
        ]
    assert {line.split()[2] for line in types} >= METRIC_NAMES
    assert len(types) == len(set(types))
    assert read_metrics(here.served).keys() >= {
        'claims_total{kind="first"}',
        'claims_total{kind="again"}',
        'attempts_failed_total{cause="released"}',
        'quarantined_total{reason="release_loop"}',
        'quarantined_total{reason="loop"}',
        'deadlock_retries_total{statement="COMMIT"}',
    }


def test_metrics_are_aggregated_across_workers(here: Stage) -> None:
    before = read_metrics(here.served)
    streams = [here.listen() for _ in range(4)]
    for stream in streams:
        stream.wait_for("ready")
    for _ in range(3):
        here.publish()
    events = here.claim(limit=3)
    orders = [
        {"event_id": e["event_id"], "claim_generation": e["claim_generation"]} for e in events
    ]
    status, _ = call(here.address("inbox/settle"), here.token(here.agent), {"ack": orders})
    assert status == 200
    counted = (
        'claims_total{kind="first"}',
        "delivery_latency_ms_count",
        "completion_seconds_count",
    )

    def grown() -> list[float]:
        now = read_metrics(here.served)
        return [now[name] - before[name] for name in counted]

    wait_until(lambda: grown() == [3, 3, 3], "the figures of all workers")
    wait_until(
        lambda: read_metrics(here.served)["rings_total"] > before["rings_total"],
        "the rings",
    )
    wait_until(lambda: read_metrics(here.served)["streams_open"] >= 4, "the streams")
    sampled = "oldest_expired_lease_age_seconds"
    wait_until(lambda: sampled in read_metrics(here.served), "a sample")


def read_metrics(served: Served) -> dict[str, float]:
    """Return the values from /metrics. A series counts as 0 until a worker has first written it."""
    with urllib.request.urlopen(f"{served.url}/metrics") as response:
        lines: list[str] = response.read().decode().splitlines()
    pairs = (line.rpartition(" ") for line in lines if not line.startswith("#"))
    return defaultdict(float, {name: float(amount) for name, _, amount in pairs})
