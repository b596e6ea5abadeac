"""Keep a simulation's database and logs unless it passes."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.end_to_end.acceptance.seeds import say
from tests.support.programs.unavailable import Unavailable


@contextmanager
def run_folder(name: str, keep: Path | None = None) -> Iterator[Path]:
    """Yield a folder for a run. If the block raises or exits with an error, keep it and print its path.

    Args:
        name: The simulation, for the name of a temporary folder.
        keep: A folder to use instead, which also stays after a run that passes.
    """
    folder = keep or Path(tempfile.mkdtemp(prefix=f"restante-{name}-"))
    folder.mkdir(parents=True, exist_ok=True)
    has_failed = False
    try:
        yield folder
    except SystemExit as ending:
        has_failed = bool(ending.code)
        raise
    except BaseException as error:
        has_failed = not isinstance(error, Unavailable)
        raise
    finally:
        if has_failed or keep:
            say(f"The database and the logs are in {folder}")
        else:
            shutil.rmtree(folder)
