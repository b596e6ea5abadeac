"""Test that `restante leak-test` passes a correct build and catches a broken one."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.serving import RESTANTE, RestanteCommand

pytestmark = pytest.mark.long_simulation(reason="runs the whole leak test, which kills processes")

# A sitecustomize module that silently rolls back every ninth commit.
FORGETS = """
import itertools
from restante.storage import transaction
real, number = transaction.commit, itertools.count(1)
def commit(session):
    session.rollback() if next(number) % 9 == 0 else real(session)
if "leak_test.child" in " ".join(__import__("sys").orig_argv):
    transaction.commit = commit
"""
# Accepts any generation for a claimed event. The transition table rejects the other states.
NO_FENCE = """
from restante import lifecycle
real, claimed = lifecycle.check_fence, lifecycle.State.CLAIMED
lifecycle.check_fence = lambda event, *args: None if event.state == claimed else real(event, *args)
"""


def leak_test(
    url: str,
    restante_command: Callable[[str], RestanteCommand],
    *words: str,
    path: Path | None = None,
) -> tuple[int, str, str]:
    command = restante_command("sqlite:////nowhere/it/is/not/asked.db")
    if path is not None:
        command.environment["PYTHONPATH"] = str(path)
    # Start a new interpreter, so that PYTHONPATH takes effect.
    result = subprocess.run(
        [RESTANTE, "leak-test", "--database-url", url, *words],
        env=command.environment,
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=880,
        check=False,
    )
    assert "Traceback" not in result.stderr, result.stderr
    return result.returncode, result.stdout, result.stderr


@pytest.mark.one_server("mysql")
@pytest.mark.timeout(
    900
)  # The command runs all migrations, which takes minutes on a busy OceanBase.
def test_nothing_is_lost_when_processes_are_killed(
    empty_database_url: str, restante_command: Callable[[str], RestanteCommand]
) -> None:
    code, out, err = leak_test(empty_database_url, restante_command, "--seed", "11", "--json")
    report = json.loads(out)
    assert (code, report["ok"]) == (0, True), out
    assert report["seed"] == 11
    seed, *progress = err.splitlines()
    assert seed == "seed 11"
    assert all(line.startswith("Running the leak test: ") for line in progress), err
    assert {check["name"] for check in report["checks"]} >= {
        "no_loss",
        "replay",
        "poison_threshold",
    }
    assert report["faults"] == {"publications": 160, "kills": 10, "events": 320}


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("broken", "caught"),
    [(FORGETS, "no_loss"), (NO_FENCE, "stale_claims")],
    ids=["loses", "no fence"],
)
def test_a_broken_build_is_caught(
    tmp_path: Path,
    restante_command: Callable[[str], RestanteCommand],
    broken: str,
    caught: str,
) -> None:
    (tmp_path / "sitecustomize.py").write_text(broken)
    url = f"sqlite:///{tmp_path / 'mail.db'}"
    code, out, _ = leak_test(url, restante_command, "--seed", "3", "--json", path=tmp_path)
    report = json.loads(out)
    assert (code, report["ok"]) == (1, False)
    assert caught in {check["name"] for check in report["checks"] if not check["ok"]}, out


def test_used_database_and_invalid_url_are_rejected(
    tmp_path: Path, restante_command: Callable[[str], RestanteCommand]
) -> None:
    url = f"sqlite:///{tmp_path / 'mail.db'}"
    owner = restante_command(url)
    owner.upgrade()
    owner.create_tenant("acme")
    for target, expected in ((url, "acme"), ("mysql://x", "--database-url has no database name")):
        code, out, err = leak_test(target, restante_command, "--json")
        assert (code, out) == (1, ""), target
        assert expected in err
