"""Test SSE streams on gunicorn: within a worker, across workers and across hosts."""

from __future__ import annotations

import tempfile
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest
from sqlalchemy import text

from restante.notifications.registry import MAX_STREAMS_PER_AGENT
from tests.support.databases.per_worker import create_migrated
from tests.support.deployment import Deploy, Deployment
from tests.support.serving import LiveServer, RestanteProcess, Serve, environment
from tests.support.waiting import wait_until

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
def served(backend: str, worker_folder: Path, worker_name: str) -> Iterator[LiveServer]:
    """A shared server with default settings, and two workers except on SQLite."""
    url = create_migrated(backend, f"restante_{worker_name}_streams", worker_folder)
    with LiveServer.in_folder(worker_folder / f"streams-{backend}", url, workers=2) as started:
        yield started


@pytest.fixture
def deployment(served: LiveServer) -> Iterator[Deployment]:
    """A new tenant on the shared server."""
    created = Deployment(served)
    yield created
    created.close()


def test_stream_sends_ready_then_notifications(deployment: Deployment) -> None:
    stream = deployment.listen()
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
    deployment.publish()
    assert stream.wait_for("inbox_updated").data == {"cursor_hint": 1}
    # The notification repeats until the event is claimed.
    assert stream.wait_for("inbox_updated", count=2).data == {"cursor_hint": 1}
    assert len(deployment.agent.claim()) == 1
    assert all("id" not in frame.fields for frame in stream.frames)


def test_waiting_events_notify_on_connect(deployment: Deployment) -> None:
    deployment.publish()
    first = deployment.listen()
    assert first.wait_for("ready").data["claimable"] == 1
    assert first.wait_for("inbox_updated").data == {"cursor_hint": 1}
    deployment.agent.claim()
    read, behind = deployment.listen("?after_cursor=1"), deployment.listen("?after_cursor=0")
    behind.wait_for("inbox_updated")
    read.wait_for("ready")
    assert not read.of("inbox_updated")


def test_subscribe_rejects_unauthorized_and_invalid_requests(deployment: Deployment) -> None:
    agent, anonymous = deployment.agent, deployment.served.client
    address = agent.address("A/subscribe")
    assert anonymous.get(address).status_code == 401
    assert anonymous.get(f"{address}?access_token={agent.token}").status_code in (400, 401)
    assert agent.get(deployment.add_agent().address("A/subscribe")).status_code == 404
    assert deployment.producer.get(address).status_code == 404
    invalid = agent.get(f"{address}?after_cursor=x")
    assert (invalid.status_code, invalid.json["errors"][0]["pointer"]) == (422, "after_cursor")
    assert deployment.listen(method="HEAD").status == 200
    assert deployment.agent.get("A/inbox/stats").json["streams"] == 0


def test_streams_on_all_workers_are_notified(deployment: Deployment) -> None:
    streams = [deployment.listen() for _ in range(6)]
    for stream in streams:
        stream.wait_for("ready")
    for round_number in range(1, 4):
        deployment.publish()
        for stream in streams:
            stream.wait_for_ring(round_number)
        deployment.agent.claim()


@pytest.mark.servers_only
def test_other_host_is_notified_through_the_database(
    deploy: Deploy, serve: Serve, migrated_database_url: str, short_folder: Path
) -> None:
    deployment = deploy()
    # A separate runtime directory simulates another host.
    apart = {"XDG_RUNTIME_DIR": str(short_folder), "RESTANTE_PUBLIC_URL": deployment.served.url}
    there = serve(migrated_database_url, settings={**deployment.served.settings, **apart})
    stream = deployment.listen(url=there.url)
    stream.wait_for("ready")
    for number in range(1, 6):
        deployment.publish()
        stream.wait_for_ring(number)
        deployment.agent.claim()
    # On a slow machine the sweep may notify first, which the metric does not count.
    wait_until(lambda: read_metrics(there)["rings_total"] > 0, "rings by the tailer")


def test_stream_sends_heartbeats_and_closes_when_revoked(deploy: Deploy) -> None:
    deployment = deploy(RESTANTE_HEARTBEAT_SECONDS="1")
    stream = deployment.listen()
    assert stream.wait_for("ready").data["heartbeat_seconds"] == 1
    beats = [stream.wait_for("heartbeat", count=n) for n in (1, 2, 3)]
    assert beats[0].data == {}
    disable = text("UPDATE restante_principal SET status = 'disabled' WHERE kind = 'agent'")
    deployment.served.database.run(lambda session: session.execute(disable))
    stream.wait_for("revoked")
    assert stream.ended.wait(30)
    assert deployment.agent.get("A/subscribe").status_code == 401


def test_stream_beyond_the_limit_closes_the_oldest(deployment: Deployment) -> None:
    streams = [deployment.listen()]
    streams[0].wait_for("ready")
    streams += [deployment.listen() for _ in range(MAX_STREAMS_PER_AGENT)]
    body = streams[0].wait_for("reconnect").data
    assert body["reason"] == "replaced"
    assert streams[0].ended.wait(30)
    assert not any(stream.of("reconnect") for stream in streams[1:])


def test_open_streams_hold_no_database_connection(deploy: Deploy) -> None:
    deployment = deploy(RESTANTE_DATABASE_SLOTS="2")
    agents = [deployment.add_agent(f"x{n}") for n in range(5)]
    for agent in agents:
        for _ in range(8):
            deployment.listen(agent=agent).wait_for("ready")
    for _ in range(5):
        deployment.publish()
        assert len(deployment.agent.claim()) == 1


def test_disconnected_stream_is_no_longer_counted(deployment: Deployment) -> None:
    stream = deployment.listen()
    stream.wait_for("ready")

    def streams() -> int:
        return deployment.agent.get("A/inbox/stats").json["streams"]

    wait_until(lambda: streams() == 1, "the stream to be counted")
    stream.close()
    wait_until(lambda: streams() == 0, "the stream to be missed")


@pytest.mark.servers_only
def test_separate_maintenance_process_notifies_web_workers(
    deploy: Deploy, migrated_database_url: str, tmp_path: Path
) -> None:
    deployment = deploy(RESTANTE_MAINTENANCE="off")
    maintainer = RestanteProcess(
        ["maintain"],
        log=tmp_path / "maintain.log",
        env=environment(migrated_database_url, deployment.served.settings),
    )
    wait_until(
        lambda: "maintenance_started" in maintainer.tail(), "the maintainer", timeout_seconds=60
    )
    stream = deployment.listen()
    stream.wait_for("ready")
    deployment.publish(delay_seconds=3)
    # Only the maintenance process runs timers, so it must deliver the delayed event.
    stream.wait_for_ring(1)
    wait_until(
        lambda: read_metrics(deployment.served)["rings_total"] > 0, "its ring, not only the sweep's"
    )
    assert maintainer.stop() == 0


def test_all_metrics_are_exported_from_startup(deployment: Deployment) -> None:
    lines = deployment.served.client.get("/metrics").text.splitlines()
    types = [line for line in lines if line.startswith("# TYPE")]
    assert {line.split()[2] for line in types} >= METRIC_NAMES
    assert len(types) == len(set(types))
    assert read_metrics(deployment.served).keys() >= {
        'claims_total{kind="first"}',
        'claims_total{kind="again"}',
        'attempts_failed_total{cause="released"}',
        'quarantined_total{reason="release_loop"}',
        'quarantined_total{reason="loop"}',
        'deadlock_retries_total{statement="COMMIT"}',
    }


def test_metrics_are_aggregated_across_workers(deployment: Deployment) -> None:
    before = read_metrics(deployment.served)
    streams = [deployment.listen() for _ in range(4)]
    for stream in streams:
        stream.wait_for("ready")
    for _ in range(3):
        deployment.publish()
    events = deployment.agent.claim(limit=3)
    orders = [
        {"event_id": e["event_id"], "claim_generation": e["claim_generation"]} for e in events
    ]
    assert deployment.agent.post("A/inbox/settle", {"ack": orders}).status_code == 200
    counted = (
        'claims_total{kind="first"}',
        "delivery_latency_ms_count",
        "completion_seconds_count",
    )

    def grown() -> list[float]:
        now = read_metrics(deployment.served)
        return [now[name] - before[name] for name in counted]

    wait_until(lambda: grown() == [3, 3, 3], "the figures of all workers")
    wait_until(
        lambda: read_metrics(deployment.served)["rings_total"] > before["rings_total"],
        "the rings",
    )
    wait_until(lambda: read_metrics(deployment.served)["streams_open"] >= 4, "the streams")
    sampled = "oldest_expired_lease_age_seconds"
    wait_until(lambda: sampled in read_metrics(deployment.served), "a sample")


def read_metrics(served: LiveServer) -> dict[str, float]:
    """Return the values from /metrics. A series counts as 0 until a worker has first written it."""
    lines = served.client.get("/metrics").text.splitlines()
    pairs = (line.rpartition(" ") for line in lines if not line.startswith("#"))
    return defaultdict(float, {name: float(amount) for name, _, amount in pairs})
