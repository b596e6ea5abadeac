"""Applications that only publish do not need the server's dependencies."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.paths import ROOT

pytestmark = pytest.mark.quick


def test_inbox_imports_without_server_libraries() -> None:
    # A None entry in sys.modules makes importing that name fail.
    blocked = [
        "authlib",
        "cryptography",
        "flask",
        "h11",
        "idna",
        "joserfc",
        "pydantic",
        "structlog",
    ]
    program = f"import sys; sys.modules.update(dict.fromkeys({blocked})); import restante.inbox"
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True)
