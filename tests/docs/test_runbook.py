"""Run the runbook's commands against a real installation."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from restante_agent import Publication
from tests.acceptance.stage import fetch_token
from tests.docs.pages import ROOT, blocks
from tests.docs.test_monitoring import known
from tests.docs.transcripts import run
from tests.sdk.real_server import Account
from tests.support.serving import Served, environment

ELSEWHERE, HERE = "hooks.example.com", "localhost:8443"  # Tests must not use public DNS.
SCOPES = ("tenant:agents:write", "tenant:quarantine:write", "tenant:events:publish")
SHOWN = [
    replace(block, text=block.text.replace(ELSEWHERE, HERE))
    for block in blocks(ROOT / "docs/how-to/respond-to-alerts.md")
]


def something_in_quarantine(served: Served) -> Mapping[str, str]:
    """Quarantine one event and return the variables that the runbook uses."""
    command = served.command
    tenant = command.create_tenant("acme")
    command.create_project(tenant, "mail")
    agent = command.create_agent(tenant, "builder", grants=("agent:mail:read", "agent:mail:claim"))
    admin = command.create_service(tenant, "admin", scopes=SCOPES)
    worker, service = (
        Account(served.url, who["client_id"], who["client_secret"]) for who in (agent, admin)
    )
    with service.client() as client:
        client.publish(
            Publication(recipients=[worker.client_id], project="mail", payload={"type": "build"})
        )
    with worker.client() as client:
        (event,) = client.claim().events
        client.reject(event.event_id, event.claim_generation, reason="no such build")
    return {
        "AGENT_ID": worker.client_id,
        "ADMIN_TOKEN": fetch_token(served.url, admin),
        "PATH": f"{Path(sys.executable).parent}:{environment('', {})['PATH']}",
    }


@pytest.mark.timeout(300)
def test_runbook_commands_succeed(serve: Callable[..., Served], tmp_path: Path) -> None:
    printed = run(
        SHOWN,
        serve,
        tmp_path,
        settings={"RESTANTE_EGRESS_ALLOW": HERE},
        begin=something_in_quarantine,
    )
    output = "\n".join(printed)
    assert "/problems/" not in output
    assert '"status":"live"' in output
    assert 'quarantined_total{reason="rejected"} 1.0' in output


def test_runbook_metrics_exist() -> None:
    metrics = re.findall(r"^figure '?(\w+)", "\n".join(b.text for b in SHOWN), re.MULTILINE)
    assert len(metrics) > 10
    assert set(metrics) <= known().keys()
