"""Skew the clocks of web workers and maintenance by hours with libfaketime.

The monotonic clock is unchanged, as on a real host with the wrong time.
"""

from __future__ import annotations

import random
import re
from pathlib import Path

from tests.support.programs import debian
from tests.support.programs.unavailable import Unavailable

MOST_HOURS = 14.0
HOSTS = 3
"""Two web nodes and maintenance. The database and the checker use the real clock."""


def drawn(seed: int) -> list[float]:
    """How many hours each host is ahead (or behind, below zero)."""
    draw = random.Random(f"{seed} clocks")
    return [round(draw.choice((-1, 1)) * draw.uniform(1, MOST_HOURS), 2) for _ in range(HOSTS)]


def off_by(hours: float) -> dict[str, str]:
    """Return the environment variables that skew a process's clock, or raise Unavailable."""
    return {
        "LD_PRELOAD": str(install_faketime()),
        "FAKETIME": f"{hours * 3600:+.0f}",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_NO_CACHE": "1",
    }


def install_faketime() -> Path:
    """Install libfaketime for this Debian release and return its path."""
    told = Path("/etc/os-release").read_text() if Path("/etc/os-release").exists() else ""
    release = re.search(r'^VERSION_CODENAME="?(\w+)', told, re.MULTILINE)
    if release is None:
        raise Unavailable(
            "Cannot install libfaketime, because this machine does not run a Debian release."
        )
    root = debian.unpacked("faketime", "libfaketime", suite=release[1])
    found = next(root.glob("usr/lib/*/faketime/libfaketimeMT.so.1"), None)
    if found is None:
        raise Unavailable(
            f"The download in {root} is incomplete. Delete that folder and try again."
        )
    return found
