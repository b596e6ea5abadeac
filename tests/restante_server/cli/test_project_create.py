"""Test what `restante project create` says about kept payloads."""

from __future__ import annotations

import re

import pytest

from tests.restante_server.cli.runner import ServerCli

pytestmark = pytest.mark.quick


def read_setting(cli: ServerCli) -> int:
    projects = cli.json("project list --tenant acme")["projects"]
    return int(next(p["keep_payload_seconds"] for p in projects if p["slug"] == "shop"))


def test_new_project_keeps_payloads_and_the_printed_command_changes_that(cli: ServerCli) -> None:
    created = cli.run("project create --tenant acme shop")
    assert re.fullmatch(r"Created project shop: prj_\w+\n", created.stdout)
    assert "7 days" in created.stderr
    assert read_setting(cli) == 7 * 86_400
    (command,) = re.findall("`restante (.+)`", created.stderr)
    cli.json(command.replace("SECONDS", "0"))
    assert cli.run("project create --tenant acme shop --if-missing").stderr == ""
    assert read_setting(cli) == 0
