"""Report a run that aborted before it could be checked, and keep its logs."""

from __future__ import annotations

import shutil
import sys
import tempfile
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.end_to_end.acceptance.seeds import say
from tests.support.programs.unavailable import Unavailable

ABORTED = 3
"""The exit code of an aborted run. 1 means a violation and 2 a usage error."""


@contextmanager
def folder_of_run(keep: Path | None) -> Iterator[Path]:
    """Yield `keep` or a temporary directory. On an error, report it and exit."""
    with tempfile.TemporaryDirectory(prefix="restante-chaos-") as temporary:
        try:
            yield keep or Path(temporary)
        except Unavailable as error:
            say(f"Cannot run this test. {error}")
            sys.exit(ABORTED)
        except Exception as error:  # noqa: BLE001 - whatever it was, it is no verdict
            say(
                f"The run was aborted before the guarantees were checked. {type(error).__name__}: "
                f"{error}"
            )
            for note in getattr(error, "__notes__", ()):
                say(note)
            kept = keep or _logs_of(Path(temporary))
            (kept / "traceback.txt").write_text(traceback.format_exc())
            say(f"The logs, request history and traceback are in {kept}")
            sys.exit(ABORTED)


def _logs_of(folder: Path) -> Path:
    """Copy the logs to a lasting directory, without the large database files."""
    kept = Path(tempfile.mkdtemp(prefix="restante-chaos-aborted-"))
    shutil.copytree(folder, kept, ignore=shutil.ignore_patterns("data*"), dirs_exist_ok=True)
    return kept
