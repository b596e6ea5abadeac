"""A SQLite server recovers from a full disk by itself. The tests need Linux with user namespaces."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.restante.storage import full_disk_scenarios
from tests.support.paths import ROOT
from tests.support.programs.unavailable import Unavailable, run
from tests.support.serving import copy_sqlite_template

pytestmark = pytest.mark.slow

UNSHARE = ("unshare", "--user", "--map-root-user", "--mount")


@pytest.mark.timeout(300)
def test_server_recovers_from_a_full_disk(tmp_path: Path) -> None:
    try:
        run([*UNSHARE, "mount", "-t", "tmpfs", "tmpfs", tmp_path], failing="mounting a small disk")
    except Unavailable as error:  # A container may forbid user namespaces, also in CI.
        pytest.skip(str(error))
    template = tmp_path / "restante.db"
    copy_sqlite_template(f"sqlite:///{template}")
    program = [sys.executable, "-m", full_disk_scenarios.__name__, str(template)]
    done = subprocess.run(
        [*UNSHARE, *program], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    errors = json.loads(done.stdout)
    assert errors == dict.fromkeys(full_disk_scenarios.SCENARIOS), "".join(
        filter(None, errors.values())
    )
