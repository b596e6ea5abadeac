"""The `callback` commands against a real server whose tenant requires signed requests."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from restante_agent.cli.main import main
from tests.sdk.python.real_server import PROJECT, SdkServer

pytestmark = pytest.mark.slow


def test_callback_with_a_failed_challenge_is_listed_and_removed(
    real_server: SdkServer, tmp_path: Path
) -> None:
    account = SdkServer(real_server.served, require_signatures=True).agent("claim", "callback")
    secret_file = tmp_path / "secret"
    secret_file.write_text("s" * 32 + "\n")

    def run(*arguments: str, code: int = 0) -> str:
        command = ["callback", *arguments, "--project", PROJECT]
        done = CliRunner().invoke(main, command, env=account.environment(tmp_path))
        assert done.exit_code == code, done.output
        return done.output

    # The host does not exist, so the server saves the callback and reports the failed challenge.
    url = "https://unknown-host.example.com/hook"
    assert "export RESTANTE_CALLBACK_SECRET=" in run("register", url, code=2)
    register = ("register", url, "--signing-secret-file", str(secret_file), "--max-in-flight=3")
    refusal = run(*register, "--headers-file", str(secret_file), code=2)
    assert "Line 1 of --headers-file is not a header" in refusal
    assert "s" * 32 not in refusal
    headers_file = tmp_path / "headers"
    headers_file.write_text("Authorization: Bearer gateway\n")
    assert "challenge" in run(*register, f"--headers-file={headers_file}", "--timeout=90", code=3)
    (found,) = json.loads(run("list", "--json"))["callbacks"]
    assert (found["url"], found["mode"], found["projects"]) == (url, "deliver", [PROJECT])
    assert (found["timeout_seconds"], found["header_names"]) == (90, ["authorization"])
    updated = json.loads(run("update", found["callback_id"], "--timeout=300", "--json"))
    assert (updated["timeout_seconds"], updated["header_names"]) == (300, ["authorization"])
    lowered = json.loads(run("update", found["callback_id"], "--max-in-flight=1", "--json"))
    assert (updated["max_in_flight"], lowered["max_in_flight"]) == (3, 1)
    run(*register, "--mode=notify", code=3)
    run(*register, code=3)
    assert {"challenge_failed", "notify"} <= set(run("list").split())
    assert run("remove", found["callback_id"]) == f"Removed {found['callback_id']}.\n"
    assert run("list") == "No callbacks.\n"
