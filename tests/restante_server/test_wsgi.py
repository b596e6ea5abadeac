"""Test the WSGI entry point. It patches the standard library, so it needs its own process."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from restante_server.app_root import APP_ROOT
from tests.support.serving import SECRET_KEY

_REPORT_JOBS = """
from gevent import monkey
monkey.patch_all()
from restante_server.jobs.runtime import Runtime
Runtime.start = lambda _: print("jobs started")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "starts_jobs"),
    [
        ("import wsgi", True),
        ("from flask.cli import cli; cli.main(['--app', 'wsgi', 'db', 'heads'])", False),
    ],
    ids=["server", "flask db"],
)
def test_jobs_start_only_in_a_server(tmp_path: Path, code: str, *, starts_jobs: bool) -> None:
    settings = {
        "RESTANTE_DATABASE_URL": f"sqlite:///{tmp_path}/mail.db",
        "RESTANTE_INSTANCE": str(tmp_path),
        "RESTANTE_SECRET_KEY": SECRET_KEY,
    }
    result = subprocess.run(
        [sys.executable, "-c", _REPORT_JOBS + code],
        cwd=APP_ROOT,
        env=os.environ | settings,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    assert ("jobs started" in result.stdout) == starts_jobs
