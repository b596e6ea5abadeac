"""Repeat the tests of the guarantees on seekdb, the single-node edition of OceanBase.

To run any other test there, use `pytest --backends oceanbase FILE`.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.programs import seekdb
from tests.support.programs.unavailable import skip_if_unavailable

pytestmark = pytest.mark.version_matrix(reason="repeats tests on OceanBase")

SUITES = {
    # Each of these runs all migrations, which takes about a minute.
    "schema": (
        6,
        [
            "databases/migrations/test_frozen.py",
            "databases/migrations/test_full_database.py",
            "databases/migrations/test_upgrade.py::test_first_upgrade_completes_after_interruptions",
            "databases/migrations/test_upgrade.py::test_upgrade_stops_when_it_loses_the_lock",
            "end_to_end/acceptance/test_leak_test.py",
        ],
    ),
    "delivery": (
        400,
        [
            "blueprints/admin/test_erasure.py",
            "databases/races",
            "end_to_end/progress",
            "restante/notifications/test_tailer.py",
            "restante/reporting/test_event_search.py",
            "restante/storage/mysql/test_lost_commits.py",
            "restante/storage/mysql/test_oceanbase.py",
        ],
    ),
}
"""The least number of tests that must pass, and their paths."""


@pytest.mark.timeout(3600, func_only=True)
@pytest.mark.parametrize("suite", SUITES)
def test_suite_passes_on_partitioned_tables(suite: str, tmp_path: Path) -> None:
    skip_if_unavailable(seekdb.server_command)
    minimum, paths = SUITES[suite]
    options = ["-q", "-n0", "--backends=oceanbase", "-k", "oceanbase", "--tb=short"]
    options.append("--timeout=900")  # Some tests run all migrations twice.
    argv = [sys.executable, "-m", "pytest", *options, f"--basetemp={tmp_path}"]
    argv += [f"tests/{path}" for path in paths]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert int(re.findall(r"(\d+) passed", done.stdout)[-1]) >= minimum
