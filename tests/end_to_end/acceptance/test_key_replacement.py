"""Replace a lost or leaked secret key, with a real server and a real endpoint."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from restante.notifications.registry import count_live_nodes
from tests.docs.pages import find_blocks
from tests.end_to_end.acceptance.installation import open_installation
from tests.support.serving import SECRET_KEY, RestanteCommand, RestanteProcess, environment
from tests.support.waiting import wait_until

NEW_KEY = "another-secret-key-for-tests-that-is-long"


def read_reset_command() -> list[str]:
    (command,) = find_blocks("Recover from a lost secret key", "sh", page="upgrade-and-back-up")
    return [*shlex.split(command)[1:], "--yes"]


@pytest.mark.all_databases
def test_work_continues_after_a_reset(
    migrated_database_url: str, backend: str, tmp_path: Path
) -> None:
    with open_installation(tmp_path, migrated_database_url) as site:
        served, deployment = site.served, site.deployment
        served.settings["RESTANTE_SECRET_KEY"] = "" if backend == "sqlite" else NEW_KEY
        refused = served.command.run(*read_reset_command())
        assert refused.returncode == 1
        assert "restante serve" in refused.stderr
        deployment.renew_tokens()

        assert served.stop() == 0
        output = served.command.text(*read_reset_command())
        for name in ("server keys", "callback secrets", "callback headers", "source secrets"):
            assert f"Deleted {name}: 1" in output
        assert "Deleted notification URLs: 1" in output
        requests = list(site.requests)
        served.restart()
        assert "different key" not in served.command.text("doctor")
        deployment.renew_tokens()
        deployment.publish(type="waiting")
        refusal = site.send_webhook(site.source["secret"])
        assert "source set-secret" in refusal.json["detail"]
        page = site.sign_in(served, "admin@example.com").http.get(f"/callbacks/{site.callback_id}")
        assert "secret key was reset" in page.text
        served.command.text("maintain", "--once")
        assert site.requests == requests

        assert site.register_callback().json["status"] == "active"
        source = served.command.json("source", "rotate-secret", "forge", "--tenant", site.tenant)
        assert site.send_webhook(source["secret"]).status_code == 200
        wait_until(lambda: len(site.handled) == 2, "both events", timeout_seconds=120)
        assert "waiting" in site.handled
        assert served.command.json("audit", "verify")["ok"]


@pytest.mark.one_server("mariadb")
def test_reset_refuses_while_only_maintenance_runs(
    migrated_database_url: str, tmp_path: Path
) -> None:
    with open_installation(tmp_path, migrated_database_url) as site:
        served = site.served
        assert served.stop() == 0
        env = environment(migrated_database_url, served.settings)
        maintenance = RestanteProcess(["maintain"], log=tmp_path / "maintain.log", env=env)
        try:
            wait_until(lambda: served.database.run(count_live_nodes), "maintenance to start")
            served.settings["RESTANTE_SECRET_KEY"] = NEW_KEY
            assert "is in use" in served.command.run(*read_reset_command()).stderr
        finally:
            assert maintenance.stop() == 0
        served.command.text(*read_reset_command())


def test_rotation_refuses_unless_the_server_and_the_shell_have_the_new_key(tmp_path: Path) -> None:
    with open_installation(tmp_path) as site:
        served = site.served
        served.settings["RESTANTE_SECRET_KEY"] = NEW_KEY
        served.settings["RESTANTE_SECRET_KEY_PREVIOUS"] = SECRET_KEY
        assert "another secret key" in served.command.run("secrets", "rotate").stderr
        assert site.send_webhook(site.source["secret"]).status_code == 200

        assert served.stop() == 0
        served.restart()
        old_shell = RestanteCommand(served.database_url)
        assert "another secret key" in old_shell.run("secrets", "rotate").stderr
        assert served.command.json("secrets", "rotate")["reencrypted"] >= 5
        site.deployment.renew_tokens()
        site.deployment.publish(type="after")
        wait_until(lambda: "after" in site.handled, "the event")
