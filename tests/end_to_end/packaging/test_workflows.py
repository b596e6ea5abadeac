"""Check the GitHub workflows and their shell commands with actionlint."""

from __future__ import annotations

import subprocess

from tests.support.paths import ROOT
from tests.support.programs import conda
from tests.support.programs.unavailable import skip_if_unavailable


def test_actionlint_accepts_the_workflows() -> None:
    programs = skip_if_unavailable(lambda: conda.install("actionlint"))
    workflows = sorted(ROOT.glob(".github/workflows/*.yml"))
    assert workflows
    argv = [programs / "actionlint", f"-shellcheck={programs}/shellcheck", *workflows]
    done = subprocess.run(
        list(map(str, argv)), cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout + done.stderr) == (0, "")
