"""A run that cannot go on has no verdict: it says why, and leaves what there is to look at."""

from __future__ import annotations

import shutil
import sys
import tempfile
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.acceptance.seeds import say
from tests.support.unavailable import Unavailable

BROKE_OFF = 3
"""The exit code: 1 is a broken promise, 2 a wrong argument."""


@contextmanager
def folder_of_run(keep: Path | None) -> Iterator[Path]:
    """`keep`, or a folder that goes afterwards. An error within is told with its notes, and exits."""
    with tempfile.TemporaryDirectory(prefix="restante-chaos-") as temporary:
        try:
            yield keep or Path(temporary)
        except Unavailable as error:
            say(f"chaos cannot be run here: {error}")
            sys.exit(BROKE_OFF)
        except Exception as error:  # noqa: BLE001 - whatever it was, it is no verdict
            say(f"The run broke off, and no promise was checked: {type(error).__name__}: {error}")
            for note in getattr(error, "__notes__", ()):
                say(note)
            kept = keep or _logs_of(Path(temporary))
            (kept / "traceback.txt").write_text(traceback.format_exc())
            say(f"Logs, history and traceback are kept in {kept}")
            sys.exit(BROKE_OFF)


def _logs_of(folder: Path) -> Path:
    """A copy that stays, without the servers' data: a group has a gigabyte."""
    kept = Path(tempfile.mkdtemp(prefix="restante-chaos-broke-off-"))
    shutil.copytree(folder, kept, ignore=shutil.ignore_patterns("data*"), dirs_exist_ok=True)
    return kept
