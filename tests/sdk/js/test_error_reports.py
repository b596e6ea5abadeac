"""Sentry's reports of the SDK's errors contain no credential, and neither does `util.inspect`."""

from __future__ import annotations

import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.sdk.broken_servers import AGENT_ID, FAILURES, MARKER, run_broken_server
from tests.sdk.js.node_tests import CASES, run_program, with_package_and_sentry
from tests.support.programs.sentry import list_frames, run_tracker

pytestmark = pytest.mark.slow


def test_errors_are_reported_without_credentials(tmp_path: Path) -> None:
    program = (CASES / "error_reports.mjs").read_text()
    with run_tracker() as tracker, ExitStack() as servers:
        urls = [servers.enter_context(run_broken_server(failure)) for failure in FAILURES]
        variables = {
            "SENTRY_DSN": tracker.dsn,
            "URLS": json.dumps(urls),
            "MARKER": MARKER,
            "AGENT_ID": AGENT_ID,
            "RESTANTE_HEADERS": f"X-Gate: {MARKER}",
        }
        done = run_program(with_package_and_sentry(tmp_path), program, variables)
    assert done.returncode == 0, done.stderr
    assert len(tracker.reports) > len(FAILURES)
    frames = [frame for report in tracker.reports for frame in list_frames(report)]
    assert {"orderId": 7} in [frame.get("vars") for frame in frames]
    tracker.assert_no_credential(MARKER)
    assert [line for line in done.stdout.splitlines() if MARKER in line] == []
