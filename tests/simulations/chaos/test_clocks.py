"""Test processes that run with a skewed clock."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.simulations.chaos.clocks import off_by
from tests.simulations.chaos.system import BROKEN
from tests.support.programs.unavailable import skip_if_unavailable


def test_sleep_works_with_skewed_clock() -> None:
    env = skip_if_unavailable(lambda: off_by(5))
    code = (
        "import threading, time; began = time.monotonic(); time.sleep(0.05);"
        "threading.Event().wait(0.05); print(time.time(), time.monotonic() - began >= 0.1)"
    )
    done = subprocess.run(
        [sys.executable, "-c", code],
        env={**os.environ, **env, "PYTHONPATH": str(BROKEN)},
        capture_output=True,
        text=True,
        check=True,
    )
    now, slept = done.stdout.split()
    ours = subprocess.run(
        [sys.executable, "-c", "import time; print(time.time())"], capture_output=True, check=True
    )
    assert float(now) > float(ours.stdout) + 4 * 3600
    assert slept == "True"
