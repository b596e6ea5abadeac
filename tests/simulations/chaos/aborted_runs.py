"""Tell a run that aborted before it could be checked from one that found a violation."""

from __future__ import annotations

import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager

from tests.end_to_end.acceptance.seeds import say
from tests.support.programs.unavailable import Unavailable

ABORTED = 3
"""The exit code of an aborted run. 1 means a violation and 2 a usage error."""


@contextmanager
def exit_if_aborted() -> Iterator[None]:
    """Report an exception in the block, and exit with `ABORTED`."""
    try:
        yield
    except Unavailable as error:
        say(f"Cannot run this test. {error}")
        sys.exit(ABORTED)
    except Exception:  # noqa: BLE001 - No exception says whether the guarantees hold.
        say(f"The run was aborted before the guarantees were checked.\n{traceback.format_exc()}")
        sys.exit(ABORTED)
