"""The real Alertmanager notifies an agent that is offline."""

from __future__ import annotations

import json
from pathlib import Path

import httpx
import pytest

from tests.end_to_end.acceptance.sources import run_agent
from tests.support.deployment import Deploy
from tests.support.ports import free_port, is_free
from tests.support.processes import Process
from tests.support.programs import debian
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long_simulation(
    reason="waits for the real Alertmanager to repeat an alert"
)

TOKEN = "a" * 32
ALERT = {
    "labels": {"alertname": "DiskFull"},
    "annotations": {"summary": "Диск заполнен"},
    "startsAt": "2020-01-01T00:00:00Z",
}


def test_repeated_alert_leaves_one_firing_event_and_its_resolution(
    deploy: Deploy, tmp_path: Path
) -> None:
    def count(outcome: str) -> int:
        deliveries = admin.get(f"admin/sources/{source['source_id']}").json["deliveries"]
        return int(deliveries[outcome]["count"])

    def report(**changes: object) -> None:
        url = f"http://127.0.0.1:{port}/api/v2/alerts"
        httpx.post(url, json=[ALERT | changes], trust_env=False, timeout=60).raise_for_status()

    program, served, port = skip_if_unavailable(debian.alertmanager), deploy(), free_port()
    admin = served.add_service("tenant:sources:write", "tenant:events:publish")
    wanted = {"name": "alerts", "project": "p", "recipients": ["a"], "scheme": "alertmanager"}
    response = admin.post("admin/sources", {**wanted, "secret": TOKEN})
    assert response.status_code == 201, response.text
    source = response.json
    webhook = {
        "url": source["url"],
        "http_config": {"authorization": {"credentials": TOKEN}},
    }
    intervals = dict.fromkeys(("group_wait", "group_interval", "repeat_interval"), "300ms")
    config = {
        "route": {"receiver": "restante", **intervals},
        "receivers": [{"name": "restante", "webhook_configs": [webhook]}],
    }
    (tmp_path / "alertmanager.yml").write_text(json.dumps(config))
    options = [
        "--config.file=alertmanager.yml",
        "--storage.path=data",
        "--cluster.listen-address=",
        f"--web.listen-address=127.0.0.1:{port}",
    ]
    process = Process([*program, *options], log=tmp_path / "alertmanager.log", cwd=tmp_path)
    try:
        wait_until(lambda: not is_free(port), "Alertmanager to start")
        report()
        wait_until(lambda: count("duplicate") >= 3, "three repeats")
        # A repeat with another text is no duplicate, so it must supersede the waiting event.
        report(annotations={"summary": "99%"})
        wait_until(lambda: count("accepted") == 2, "a changed repeat")
        report(endsAt="2020-01-02T00:00:00Z")
        wait_until(lambda: count("accepted") == 3, "the resolution")
    finally:
        process.kill()

    assert [(event.type, event.title) for event in run_agent(served, tmp_path)] == [
        ("alertmanager.firing", "DiskFull: 99% (firing)"),
        ("alertmanager.resolved", "DiskFull: Диск заполнен (resolved)"),
    ]
