"""The tests that `make test-integration` runs, and so CI runs on every change.

Entries have the form of those in `quick_tests`. CI must end within 25 minutes on two slow cores, so
leave exhaustive walks, matrices, other clients and long simulations to `make test-all`.
"""

from __future__ import annotations

from pathlib import Path

from tests.support.quick_tests import TESTS, list_files

BY_PURPOSE = {
    "Races on MariaDB and MySQL": {"races": "*"},
    "Migrations": {"migrations": "*"},
    "The console's main jobs in a browser": {"browser": "console_jobs"},
    "Both SDKs": {"sdk/worker": "*", "sdk_js": "unit real_server"},
}
FILES = set[Path]().union(*map(list_files, BY_PURPOSE.values()))

SINGLE_TESTS = {
    TESTS / "docs/test_guides.py": ("README",),
}
"""For long files, parts of the names of the tests to run: the quickstarts, and each harness once."""


def is_listed(path: Path, name: str) -> bool:
    """Return whether a test is listed. Its name includes its parameters."""
    return path in FILES or any(part in name for part in SINGLE_TESTS.get(path, ()))
