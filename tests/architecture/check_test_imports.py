"""Refuse imports of test modules and of conftest.py. `make lint` runs this program.

Neither ruff nor import-linter can match a part of a module's name, such as `test_`.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

from tests.architecture.sources import files, imports, name, tree

TEST_MODULE = re.compile(r"(?<!def )\b(test_|conftest\b)")
ADVICE = (
    "Move a shared fixture to conftest.py, and a shared helper to a module. See tests/README.md."
)


def list_test_imports(path: Path) -> list[int]:
    """Return the numbers of the lines that import a test module or a conftest.py."""
    if not TEST_MODULE.search(path.read_text()):  # Parsing every file would take several seconds.
        return []
    return sorted({line for module, line in imports(tree(path)) if TEST_MODULE.search(module)})


def main() -> None:
    errors = [
        f"{name(path)}:{line} imports a test module or a conftest.py."
        for path in files(".py")
        for line in list_test_imports(path)
    ]
    if errors:
        sys.exit("\n".join([*errors, ADVICE]))


if __name__ == "__main__":
    main()
