"""Test `restante tenant quota`."""

from __future__ import annotations

import json
from pathlib import Path

from click.testing import CliRunner, Result

from restante_server.cli.main import main
from testkit.serving import SECRET_KEY


def test_quota_command_changes_all_values_or_none(tmp_path: Path) -> None:
    environment = {"RESTANTE_INSTANCE": str(tmp_path), "RESTANTE_SECRET_KEY": SECRET_KEY}

    def run(*words: str) -> Result:
        return CliRunner().invoke(main, words, env=environment, catch_exceptions=False)

    run("db", "upgrade")
    run("tenant", "create", "acme")
    command = ("tenant", "quota", "acme")
    changed = run(*command, "--set", "stored_bytes=5GiB", "--set", "rooms=unlimited", "--json")
    quotas = json.loads(changed.stdout)["quotas"]
    assert (quotas["stored_bytes"], quotas["rooms"], quotas["agents"]) == (5 * 2**30, None, 100_000)
    for invalid in ("agent=5", "agents", "agents=-1", "rooms=2"):
        refused = run(*command, "--set", "rooms=1", "--set", invalid)
        assert (refused.exit_code, refused.stderr.count("\n")) == (2, 1), refused.stderr
    assert run(*command, "--json").stdout == changed.stdout
    assert "10,000" in run(*command, "--set", "rooms=default").stdout
