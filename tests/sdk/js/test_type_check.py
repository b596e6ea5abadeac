"""The type check of `make lint-js` sees the fields that the JavaScript worker uses."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.sdk.js.node_tests import PACKAGE
from tests.support.paths import ROOT
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable

pytestmark = pytest.mark.slow

CHECKS = Path("scripts/javascript")
FIELDS = {
    "agent.js": ("claim.claimable", "event.ordering_key", "options.drainSeconds", "worker.head"),
    "leases.js": ("response.cancel_requested", "lease.renewAt", "delivery.leaseDeadline"),
    "settle.js": ("delivery.unsentProgress", "error.retryAfterSeconds", "options.sendTraces"),
    "stream.js": ("frame.cursor_hint",),
    "outage.js": ("event.attempts",),
    "timing.js": ("claim.next_poll_ms",),
}


def test_type_check_reports_each_misspelled_field(tmp_path: Path) -> None:
    skip_if_unavailable(node)
    tools = CHECKS / "node_modules"
    subprocess.run(["make", "--silent", tools], cwd=ROOT, check=True, timeout=100)
    (tmp_path / CHECKS).mkdir(parents=True)
    (tmp_path / tools).symlink_to(ROOT / tools)
    shutil.copy(ROOT / CHECKS / "tsconfig.json", tmp_path / CHECKS)
    package = shutil.copytree(PACKAGE, tmp_path / "sdk/js")
    for name, fields in FIELDS.items():
        path = package / "lib" / name
        for field in fields:
            path.write_text(path.read_text().replace(field, f"{field}x", 1))

    argv = [str(tools / ".bin/tsc"), "--project", str(CHECKS)]
    done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert done.returncode != 0
    for fields in FIELDS.values():
        for field in fields:
            assert f"Property '{field.split('.')[1]}x' does not exist" in done.stdout
