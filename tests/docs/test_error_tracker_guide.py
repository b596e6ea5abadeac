"""Run the guide's handlers that report an event's last failure to Sentry, in workers and receivers."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from restante.callbacks.delivery.signing import WebhookKeys, build_signed_headers
from restante.egress.url import parse_url
from tests.docs.pages import blocks
from tests.sdk.js.node_tests import run_program, with_package_and_sentry
from tests.sdk.python.callbacks.requests import EVENT, KEY, NEW, URL
from tests.sdk.python.real_server import SdkServer, start_sdk_server
from tests.support.paths import ROOT
from tests.support.programs.sentry import run_tracker

pytestmark = pytest.mark.slow

PAGE = ROOT / "docs/how-to/report-failures-to-sentry.md"
# Each program runs a worker until its inbox is empty, and then gives requests to a receiver.
PROGRAMS = {
    "python": """
import json, os
from restante_agent import Agent, Client
from restante_agent.callbacks import Receiver

def do_work(delivery):
    raise ValueError(delivery.payload["name"])

Agent(Client(), handle).run(until_empty=True)
for request in json.loads(os.environ["REQUESTS"]):
    Receiver(handle).respond(**request)
sentry_sdk.flush(60)
""",
    "js": """
import { Agent, Client } from "restante-agent";
import { Receiver } from "restante-agent/callbacks";

function doWork(delivery) {
  throw new RangeError(delivery.event.payload.name);
}

await new Agent(new Client(), handle).run({ untilEmpty: true });
for (const request of JSON.parse(process.env.REQUESTS)) {
  await new Receiver(handle).fetch(new Request(request.url, request));
}
await Sentry.flush(60_000);
""",
}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    started = start_sdk_server(tmp_path_factory.mktemp("served"))
    yield started
    started.served.kill()


def build_callback_request(name: str, max_attempts: int) -> dict[str, object]:
    """Return the request for an event's first attempt."""
    body = json.dumps(EVENT | {"payload": {"name": name}, "max_attempts": max_attempts})
    headers = build_signed_headers(
        parse_url(URL),
        body.encode(),
        message_id=name,
        signer=WebhookKeys("kid-1", KEY, [NEW]),
        now=datetime.now(UTC).replace(tzinfo=None),
    )
    lower_case = {key.lower(): value for key, value in headers.items()}
    lower_case["restante-timeout"] = "300"  # Sentry's imports can take over a minute.
    return {"method": "POST", "url": URL, "headers": lower_case, "body": body}


@pytest.mark.parametrize("language", PROGRAMS)
def test_only_the_last_failure_is_reported_with_its_stack_trace(
    server: SdkServer, language: str, tmp_path: Path
) -> None:
    (handler,) = (block.text for block in blocks(PAGE) if block.language == language)
    account = server.agent()
    with account.client() as client:
        client.publish(account.client_id, {"name": "worker, first"}, max_attempts=100)
        last = client.publish(account.client_id, {"name": "worker, last"}, max_attempts=1)
    requests = [
        build_callback_request("receiver, first", max_attempts=2),
        build_callback_request("receiver, last", max_attempts=1),
    ]
    program = f"{handler}\n{PROGRAMS[language]}"
    with run_tracker() as tracker:
        variables = account.environment(tmp_path / "state") | {
            "SENTRY_DSN": tracker.dsn,
            "REQUESTS": json.dumps(requests),
            "RESTANTE_CALLBACK_SECRET": NEW,
        }
        if language == "python":
            subprocess.run([sys.executable, "-c", program], env=variables, check=True)
        else:
            run_program(with_package_and_sentry(tmp_path), program, variables).check_returncode()

    errors = [report["exception"]["values"][-1] for report in tracker.reports]
    assert sorted(error["value"] for error in errors) == ["receiver, last", "worker, last"]
    for error in errors:
        assert error["stacktrace"]["frames"][-1]["function"] in ("do_work", "doWork")
    tracker.assert_no_credential(account.client_secret, NEW)
    with account.client() as client:
        assert client.receipts.get(last.event_id).status == "quarantined"
