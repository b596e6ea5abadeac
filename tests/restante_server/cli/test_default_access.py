"""A project is an access boundary, so a default never chooses among several."""

from __future__ import annotations

import pytest

from tests.restante_server.cli.runner import ServerCli
from tests.support.world import verbs

pytestmark = pytest.mark.quick


def test_only_project_is_the_default(cli: ServerCli) -> None:
    cli.world.tenant("solo", "mail")
    assert "agent:mail:claim" in cli.run("agent create --tenant solo --name x").stderr
    assert "agent:mail:publish" in cli.run("service create --tenant solo --name ci").stderr
    source = cli.json("source create --tenant solo --name hub --scheme github --to x")
    assert source["project"] == "mail"


def test_agent_gets_only_the_named_grants(cli: ServerCli) -> None:
    created = cli.run("agent create --tenant acme --name x --json")
    cli.json("agent grant --tenant acme x agent:other:publish")
    shown = cli.json("agent show --tenant acme x")
    assert (shown["grants"], shown["default_project"]) == (["agent:other:publish"], "other")
    assert "exactly one project" in created.stderr


def test_new_service_needs_a_scope(cli: ServerCli) -> None:
    create = "service create --tenant acme --name ci"
    refused = cli.run(create)
    assert (refused.exit_code, "--scope" in refused.stderr) == (2, True)
    cli.json(create, "--scope", "agent:other:publish")
    assert not cli.json(create, "--if-missing")["created"]


def test_source_needs_a_project(cli: ServerCli) -> None:
    cli.world.agent("acme", "x", verbs("main"))
    error = cli.error("source create --tenant acme --name hub --scheme github --to x")
    assert "exactly one project" in error
    admin = cli.world.service("acme", "ops", ["tenant:sources:write", "tenant:events:publish"])
    body = {"name": "hub", "scheme": "github", "recipients": ["x"], "secret": "s" * 32}
    assert admin.post("admin/sources", body).json["errors"][0]["pointer"] == "/project"
