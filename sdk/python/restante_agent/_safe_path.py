"""Keep ``python -m restante_agent`` from importing modules from the current directory.

Python puts that directory first on ``sys.path`` and imports the package before its ``__main__``, so
the package imports this module first. Programs that only import the package are not affected.
"""

from __future__ import annotations

import sys

# While Python looks for the module, sys.argv is ["-m", *arguments].
if (
    sys.argv[:1] == ["-m"]
    and not sys.flags.safe_path
    and sys.orig_argv[-len(sys.argv)].removeprefix("-m") == __package__
):
    del sys.path[0]
