"""Skip tests that need a program that cannot be installed on this machine."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

import pytest

T = TypeVar("T")


class Unavailable(Exception):
    """A required program cannot be installed. The message says why."""


def run(argv: Sequence[str | Path], *, failing: str, env: Mapping[str, str] | None = None) -> str:
    """Return a command's output. If it fails, raise Unavailable with `failing` and its error."""
    try:
        done = subprocess.run(
            [str(part) for part in argv],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            check=False,
            env=None if env is None else dict(env),
        )
    except FileNotFoundError as error:
        raise Unavailable(f"Error while {failing}: {argv[0]} is not installed.") from error
    if done.returncode:
        words = " / ".join(done.stdout.strip().splitlines()[-4:])
        raise Unavailable(f"Error while {failing} (exit code {done.returncode}): {words}")
    return done.stdout


def skip_if_unavailable(make: Callable[[], T]) -> T:
    """Return the function's result, or skip the test if it raises Unavailable. In CI, fail."""
    try:
        return make()
    except Unavailable as error:
        if os.environ.get("CI"):
            raise
        pytest.skip(str(error))
