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
    "An application's own transaction": {"restante/storage": "application_sessions"},
    "The errors of real libraries": {"restante/inbox": "causes"},
    "The cost of an event": {"blueprints": "statement_counts"},
    "The console's main jobs in a browser": {
        "browser": "console_jobs first_day questions scope_editor"
    },
    "The Python SDK": {
        "sdk": "*",
        "sdk/cli": "commands review",
        "sdk/client": "*",
        "sdk/outbox": "relay",
        "sdk/worker": "*",
    },
    "The JavaScript SDK": {"sdk_js": "package real_server reference unit"},
    "Workers that sleep": {"laptop": "workers"},
    "The rules for the code and the documentation": {
        "architecture": "*",
        "packaging": "workflows",
        "docs": "blocks cli_page commands errors_page limits names settings",
    },
}
FILES = set[Path]().union(*map(list_files, BY_PURPOSE.values()))

SINGLE_TESTS = {
    TESTS / "acceptance/test_gitea_review.py": ("test_private_pull_request",),
    TESTS / "docs/test_guides.py": ("README.md", "docs/get-started/"),
    TESTS / "sdk/harness/test_listen.py": ("test_uses_the_users_provider",),
}
"""For long files, parts of the names of the tests to run: the quickstarts, and each harness once."""


def is_listed(path: Path, name: str) -> bool:
    """Return whether a test is listed. Its name includes its parameters."""
    return path in FILES or any(part in name for part in SINGLE_TESTS.get(path, ()))
