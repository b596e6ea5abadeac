"""Check that every `doctor` finding is listed in docs/reference/doctor.md and tested."""

from __future__ import annotations

import ast
import re

from tests.support.paths import ROOT

SOURCES = (
    "restante_server/cli/connection_check.py",
    "restante_server/cli/doctor.py",
    "restante_server/cli/proxy_check.py",
    "restante_server/cli/self_test.py",
    "restante/storage/diagnostics.py",
)
SUBJECT_POSITIONS = {
    "Finding": 1,
    "Finding.fatal": 0,
    "Finding.warning": 0,
    "Finding.note": 0,
    "_data_loss_warning": 0,
}
"""The position of the subject argument in each call that creates a finding."""
PAGE = (ROOT / "docs/reference/doctor.md").read_text().partition("## Findings")[2]
TEST_FILES = [
    "restante/storage/mysql/test_row_locks.py",
    "end_to_end/acceptance/test_commands.py",
    "end_to_end/acceptance/test_doctor_self_test.py",
    "end_to_end/acceptance/test_trial_restore.py",
    "blueprints/admin/test_sources.py",
    "restante/storage/mysql/test_managed_server.py",
    "restante/storage/test_diagnostics.py",
    "restante_server/cli/test_connection_check.py",
    "restante_server/cli/test_doctor.py",
    "restante_server/cli/test_doctor_host.py",
    "restante_server/cli/test_members.py",
    "restante_server/cli/test_proxy_check.py",
]


def subjects() -> set[str]:
    found = set()
    for source in SOURCES:
        for node in ast.walk(ast.parse((ROOT / source).read_text())):
            if not isinstance(node, ast.Call):
                continue
            position = SUBJECT_POSITIONS.get(ast.unparse(node.func))
            subject = None if position is None else node.args[position]
            if isinstance(subject, ast.Constant):
                found.add(str(subject.value))
    return found


def test_every_doctor_finding_is_documented() -> None:
    documented = set()
    for first in re.findall(r"^\| (.*?) \|", PAGE, re.MULTILINE):
        documented |= set(re.findall(r"`(\w+)`", first))
    assert documented == subjects()
    assert len(documented) > 35


def test_every_doctor_finding_is_tested() -> None:
    text = "".join((ROOT / "tests" / file).read_text() for file in TEST_FILES)
    assert not [name for name in subjects() if f'"{name}"' not in text]
