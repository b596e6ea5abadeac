"""An application needs only the dependencies of the part that it imports."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.paths import ROOT

pytestmark = pytest.mark.quick


def import_without(modules: str, blocked: list[str]) -> None:
    # A None entry in sys.modules makes importing that name fail.
    program = f"import sys; sys.modules.update(dict.fromkeys({blocked})); import {modules}"
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True)


def test_inbox_imports_without_server_libraries() -> None:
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
    import_without("restante.inbox", blocked)


def test_sdk_imports_without_any_framework() -> None:
    blocked = ["agents", "langgraph", "openai", "pydantic", "pydantic_ai", "pydantic_core"]
    import_without("restante_agent, restante_agent.testing, restante_agent.contrib", blocked)
