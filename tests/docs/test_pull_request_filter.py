"""Run examples/pull_requests/prepare.py with Git and one of GitHub's own webhook bodies."""

from __future__ import annotations

import json
import runpy
import subprocess
import sys
from copy import deepcopy
from pathlib import Path
from typing import Any

import pytest

from restante_agent.worker.error_text import has_stack_trace
from testkit.unavailable import skip_if_unavailable
from tests.acceptance.github_bodies import find_body
from tests.docs.pages import ROOT

EXAMPLE = ROOT / "examples/pull_requests"
Json = dict[str, Any]


def push(root: Path, event: Json, *, is_new: bool) -> Path:
    """Put a new commit into the event, and return the path that its file gets."""
    commit = runpy.run_path(str(EXAMPLE / "fake_github.py"))["commit"]
    pull = event["payload"]["pull_request"]
    pull["base"]["sha"], pull["head"]["sha"] = commit(root / "sample", "a", 1, is_new=is_new)
    return root / f"work/pr-{pull['number']}/{pull['head']['sha'][:7]}/prices.py"


@pytest.fixture
def event(tmp_path: Path) -> Json:
    payload = deepcopy(
        skip_if_unavailable(lambda: find_body("pull_request", "synchronize")).payload
    )
    payload["sender"]["login"] = payload["pull_request"]["user"]["login"] = "Teammate"
    built = {"type": "github.pull_request", "producer": {"kind": "source"}, "payload": payload}
    push(tmp_path, built, is_new=True)
    subprocess.run(
        ["git", "clone", "-q", "--bare", "sample", "clone.git"], cwd=tmp_path, check=True
    )
    return built


def prepare(root: Path, event: Json) -> str:
    """Run the filter, and return what `listen` would make of its ending."""
    command = [sys.executable, str(EXAMPLE / "prepare.py"), str(root), "--trust", "x", "teamMate"]
    done = subprocess.run(
        command, input=json.dumps(event), capture_output=True, text=True, check=False
    )
    outcomes = {0: "review", 1: "fail" if has_stack_trace(done.stderr) else "skip", 69: "outage"}
    return outcomes[done.returncode]


@pytest.mark.parametrize(
    ("field", "value", "outcome"),
    [
        ("producer.kind", "agent", "skip"),
        ("type", "github.ping", "skip"),
        ("payload.action", "labeled", "skip"),
        ("payload.sender.login", "stranger", "skip"),
        ("payload.pull_request.user.login", "stranger", "skip"),
        ("payload.pull_request.draft", True, "skip"),
        ("payload", {"truncated": True}, "fail"),
        ("payload.pull_request.number", "1/../..", "fail"),
        ("payload.pull_request.head.sha", "main", "fail"),
        ("payload.pull_request.head.sha", "1" * 40, "fail"),
    ],
)
def test_untrusted_or_invalid_event_is_not_checked_out(
    tmp_path: Path, event: Json, field: str, value: object, outcome: str
) -> None:
    *parents, name = field.split(".")
    target = event
    for parent in parents:
        target = target[parent]
    target[name] = value
    assert prepare(tmp_path, event) == outcome
    assert not (tmp_path / "work").exists()


def test_unreachable_repository_is_an_outage(tmp_path: Path, event: Json) -> None:
    (tmp_path / "sample").rename(tmp_path / "away")
    assert prepare(tmp_path, event) == "outage"


def test_edit_survives_a_retry_a_push_and_closing(tmp_path: Path, event: Json) -> None:
    edited = push(tmp_path, event, is_new=False)
    assert prepare(tmp_path, event) == "review"
    edited.write_text("approved")
    assert prepare(tmp_path, event) == "review"
    unchanged = push(tmp_path, event, is_new=False)
    assert (prepare(tmp_path, event), unchanged.exists()) == ("review", True)
    event["payload"]["action"] = "closed"
    assert (prepare(tmp_path, event), unchanged.exists()) == ("skip", False)
    assert edited.read_text() == "approved"


def test_interrupted_checkout_is_repeated(tmp_path: Path, event: Json) -> None:
    code = push(tmp_path, event, is_new=False)
    assert prepare(tmp_path, event) == "review"
    code.unlink()
    code.parent.with_suffix(".diff").unlink()
    assert (prepare(tmp_path, event), code.exists()) == ("review", True)


def test_checkout_has_no_links_and_no_protected_files(tmp_path: Path, event: Json) -> None:
    sample = tmp_path / "sample"
    rules = {"deny": ["Read(./.env)", "Read(/keys/)", "Bash(rm *)"], "ask": ["Read(*.pem)"]}
    for name in (".env", "keys/a", "lib/a.pem", ".claude/settings.json"):
        (sample / name).parent.mkdir(exist_ok=True)
        (sample / name).write_text("PRIVATE")
    (sample / ".claude/settings.json").write_text(json.dumps({"permissions": rules}))
    (sample / "docs").symlink_to("../..")
    subprocess.run(["git", "add", "--force", "."], cwd=sample, check=True)
    files = push(tmp_path, event, is_new=False).parent
    assert prepare(tmp_path, event) == "review"
    assert not (files / "docs").is_symlink()
    text = "".join(path.read_text() for path in files.parent.rglob("*") if path.is_file())
    assert (text.count("def average_price"), "PRIVATE" in text) == (2, False)
    assert not subprocess.check_output(["git", "status", "--short"], cwd=files)
    event["payload"]["action"] = "closed"
    assert (prepare(tmp_path, event), files.exists()) == ("skip", False)


def test_link_in_the_work_folder_is_not_followed(tmp_path: Path, event: Json) -> None:
    diff = push(tmp_path, event, is_new=False).parent.with_suffix(".diff")
    diff.parent.mkdir(parents=True)
    diff.symlink_to(tmp_path / "outside")
    assert (prepare(tmp_path, event), diff.exists()) == ("fail", False)
