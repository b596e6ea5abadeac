"""Test the `restante source` commands against an application that shares their database."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from standardwebhooks import Webhook

from restante.ids import Prefix, decode_id
from restante.storage.clock import database_now
from restante_server.cli.main import main
from restante_server.cli.public_url import save_public_url
from restante_server.config import load_settings
from tests.blueprints.console.support.publishing import deliver
from tests.support.serving import RestanteCommand
from tests.support.world import World, open_world, verbs

pytestmark = pytest.mark.slow

SECRET_KEY = "k3Jd9sLq7ZxWv2Bn8RtYp5HcF4GmA6Ue1oXi0VbNwQs"
CREATE = ("create", "--name", "hub", "--project", "main", "--recipient", "alice", "--scheme")


@dataclass
class SourceCommand:
    """Runs `restante source …` for the tenant acme."""

    world: World
    environment: dict[str, str]

    def run(self, *words: str, stdin: str | bytes = "", **variables: str) -> Result:
        arguments = ["source", words[0], "--tenant", "acme", *words[1:]]
        environment = self.environment | variables
        return CliRunner().invoke(main, arguments, stdin, environment, catch_exceptions=False)

    def json(self, *words: str, **options: Any) -> dict[str, Any]:
        result = self.run(*words, "--json", **options)
        assert result.exit_code == 0, result.output
        return dict(json.loads(result.stdout))

    def load_secrets(self, source: dict[str, Any]) -> set[str]:
        """Return the secrets that the server accepts."""
        state, raw_id = self.world.state, decode_id(Prefix.SOURCE, source["source_id"]) or b""
        load = state.source_secrets.load_valid
        return set(state.database.run(lambda s: load(s, raw_id, database_now(s))))


@pytest.fixture
def command(tmp_path: Path) -> Iterator[SourceCommand]:
    url = f"sqlite:///{tmp_path / 'restante.db'}"
    settings = {"RESTANTE_INSTANCE": str(tmp_path), "RESTANTE_SECRET_KEY": SECRET_KEY}
    RestanteCommand(url, settings=settings).upgrade()
    with open_world(url, {"secret_key": SECRET_KEY}) as world:
        world.agent("acme", "alice", verbs("main"))
        yield SourceCommand(world, {"RESTANTE_DATABASE_URL": url, **settings})


def test_generated_secret_verifies_deliveries_and_is_printed_once(command: SourceCommand) -> None:
    created = command.json(*CREATE, "github", "--if-missing")
    secret, source_id = created["secret"], created["source_id"]
    assert created["url"].endswith(f"/in/{source_id}")
    again = command.json(*CREATE, "github", "--if-missing")
    assert (created["created"], again["created"], again["source_id"]) == (True, False, source_id)
    assert "secret" not in again
    assert deliver(command.world, source_id, secret=secret).json["outcome"] == "accepted"
    deliver(command.world, source_id, secret="forged")
    assert command.json("show", source_id)["deliveries"]["bad_signature"]["count"] == 1
    for words in (("list",), ("show", "hub"), ("list", "--json"), ("show", "hub", "--json")):
        output = command.run(*words).output
        assert source_id in output
        assert secret not in output
    assert command.json("delete", "hub") == {"source_id": source_id}
    assert command.json("list")["sources"] == []


def test_generated_standard_webhooks_secret_suits_the_official_library(
    command: SourceCommand,
) -> None:
    created, now = command.json(*CREATE, "standard_webhooks"), datetime.now(UTC)
    headers = {
        "webhook-id": "msg_1",
        "webhook-timestamp": str(int(now.timestamp())),
        "webhook-signature": Webhook(created["secret"]).sign("msg_1", now, "{}"),
    }
    response = command.world.app.test_client().post(created["url"], data="{}", headers=headers)
    assert response.status_code == 200


def test_providers_secret_is_read_from_stdin_a_file_or_the_environment(
    command: SourceCommand, tmp_path: Path
) -> None:
    result = command.run(*CREATE, "stripe", "--json")
    source = json.loads(result.stdout)
    assert "refuses every delivery" in result.stderr
    assert command.load_secrets(source) == set()
    (tmp_path / "secret").write_text("from-file\r\n", "utf-8-sig")
    rotate = ("rotate-secret", "hub")
    results = [
        command.run(*rotate, stdin="from-stdin\n"),
        command.run(*rotate, RESTANTE_SOURCE_SECRET="from-environment"),
        command.run(*rotate, f"--secret-file={tmp_path}/secret", RESTANTE_SOURCE_SECRET="unused"),
    ]
    assert command.load_secrets(source) == {"from-stdin", "from-environment", "from-file"}
    assert not any("from-" in result.output for result in results)
    command.json(*rotate, "--secret-file=-", "--revoke-old-secrets", stdin="last")
    assert command.load_secrets(source) == {"last"}


def test_update_changes_only_the_given_settings(command: SourceCommand) -> None:
    command.json(*CREATE, "github", "--type", "push", "--ordering-key-pointer", "/id")
    for options, expected in (
        (("--type", "a", "--type", "b"), (["a", "b"], "/id")),
        (("--no-ordering-key",), (["a", "b"], None)),
        (("--all-types",), (None, None)),
    ):
        updated = command.json("update", "hub", *options)
        assert (updated["types"], updated["ordering_key_pointer"]) == expected


def test_errors_name_the_problem(command: SourceCommand) -> None:
    command.json(*CREATE, "slack")
    for words, stdin, code, expected in (
        ((*CREATE, "github"), "", 1, "--name: must be unique"),
        (
            ("show", "nothing"),
            "",
            1,
            "No source in this tenant has the ID or name 'nothing'",
        ),
        (("show", "\udcff"), "", 1, "No source"),
        ((*CREATE, "github", "--name", "\udcff", "--if-missing"), "", 1, "--name: must be 1 to"),
        (("update", "hub", "--recipient", "nobody"), "", 1, "--recipient: 'nobody' cannot"),
        (("update", "hub", "--recipient", "\udcff"), "", 1, "--recipient:"),
        (("update", "hub", "--project", "nowhere"), "", 1, "--project: is 'nowhere'"),
        (("update", "hub"), "", 2, "at least one setting"),
        (("update", "hub", "--type", "a", "--all-types"), "", 2, "not both"),
        (("rotate-secret", "hub"), "", 1, "secret: must be 1 to 512"),
        (("set-secret", "hub"), "xoxb-1-abc", 1, "secret: looks like an API key"),
        (("update", "hub", "--to", "nobody"), "", 1, "'nobody' cannot"),
        (("rotate-secret", "hub"), b"\xff", 1, "secret: must be printable"),
    ):
        result = command.run(*words, stdin=stdin)
        assert (result.exit_code, result.stdout) == (code, ""), words
        assert expected in result.stderr


def test_filter_is_explained_when_set_and_reported_when_it_drops_everything(
    command: SourceCommand,
) -> None:
    result = command.run(*CREATE, "github", "--type", "psuh", "--json")
    source = json.loads(result.stdout)
    assert "dropped for good" in result.stderr
    assert "Warning" not in command.run("show", "hub").stdout
    deliver(command.world, source["source_id"], secret=source["secret"])
    assert "accepted none" in command.run("show", "hub").stdout
    assert "dropped for good" in command.run("update", "hub", "--type", "push").stderr
    assert command.run("update", "hub", "--all-types").stderr == ""
    assert not command.json("show", "hub")["filter_drops_everything"]


def test_url_comes_from_the_variable_or_else_from_the_local_server(
    command: SourceCommand, tmp_path: Path
) -> None:
    local, database_url = "http://127.0.0.1:8123", command.environment["RESTANTE_DATABASE_URL"]
    assert command.json(*CREATE, "github")["url"].startswith("http://127.0.0.1:8000/in/")
    save_public_url(load_settings(instance=tmp_path, database_url=database_url, public_url=local))
    assert command.json("show", "hub")["url"].startswith(f"{local}/in/")
    shown = command.json("show", "hub", RESTANTE_PUBLIC_URL="https://inbox.example")
    assert shown["url"].startswith("https://inbox.example/in/")


def test_places_and_superseding_types_are_set_and_cleared(command: SourceCommand) -> None:
    assert "--signature-header" in command.run(*CREATE, "hmac").output
    options = ("--signature-header", "X-Sig", "--title-from", "/name", "--supersede-type", "built")
    command.json(*CREATE, "hmac", *options)
    shown = command.run("show", "hub").output
    assert all(value in shown for value in options[1::2])
    updated = command.json("update", "hub", "--title-from", "", "--no-supersede")
    assert (updated["title_from"], updated["supersede_types"]) == (None, [])


def test_newest_only_sets_the_types_of_the_preset(command: SourceCommand) -> None:
    refused = command.run(*CREATE, "stripe", "--newest-only")
    assert (refused.exit_code != 0, "superseding types" in refused.output) == (True, True)
    types = command.json(*CREATE, "gitea", "--newest-only")["supersede_types"]
    assert "pull_request.synchronized" in types
    assert command.json("update", "hub", "--no-supersede")["supersede_types"] == []
    assert command.json("update", "hub", "--newest-only")["supersede_types"] == types


def test_command_and_admin_api_describe_a_source_alike(command: SourceCommand) -> None:
    created = command.json(*CREATE, "github")
    admin = command.world.service("acme", "reader", ["tenant:sources:read"])
    from_api = admin.call_json("GET", f"admin/sources/{created['source_id']}")
    assert from_api | {"url": ""} == command.json("show", "hub") | {"url": ""}
