"""Test the commands that erase data, cancel events and keep payloads, without a server."""

from __future__ import annotations

import pytest

from tests.blueprints.support.assignments import assign, read
from tests.restante_server.cli.runner import ServerCli
from tests.support.databases.markers import find_marker
from tests.support.world import verbs

pytestmark = pytest.mark.quick


def test_cancel_and_erase_finish_without_a_server(cli: ServerCli) -> None:
    alice, bob = (cli.world.agent("acme", name, verbs("main")) for name in ("alice", "bob"))
    database = cli.world.state.database
    project = cli.json("project update --tenant acme main --keep-payload-seconds 60")
    assert project["keep_payload_seconds"] == 60
    assert "'nope'" in cli.error("project update --tenant acme nope --max-hops 3")
    work = assign(bob, alice, payload={"text": "in the assignment"})
    event_id = bob.publish(alice, payload={"text": "in the event"})[0]["event_id"]

    cancel = "event cancel --tenant acme --recipient alice"
    assert cli.run("event cancel --tenant acme").exit_code == 2
    assert "--type: The value is empty" in cli.error(cancel, "--type", "")
    for option in ("--recipient", "--sender", "--project"):
        assert "'typo'" in cli.error("event cancel --tenant acme", option, "typo")
    assert "No agent" in cli.error(cancel, "--sender", f"svc_{'0' * 32}")
    assert cli.json(cancel, "--sender", "bob", "--project", "main", "--dry-run")["total"] == 2
    assert cli.json(cancel, "--dry-run")["total"] == 2
    assert cli.json(cancel, "--type", "work_assignment")["done"] == 1
    assert read(bob, work)["state"] == "cancelled"

    assert "No event" in cli.error("event erase --tenant acme nonsense")
    assert cli.json("event erase --tenant acme", event_id)["status"] == "cancelled"
    assert not find_marker(database, "in the event")

    assert "restante agent remove" in cli.error("agent erase --tenant acme alice")
    cli.json("agent remove --tenant acme alice")
    assert find_marker(database, "in the assignment")
    job = cli.json("agent erase --tenant acme alice")
    assert (job["state"], job["done"]) == ("completed", 2)
    assert not find_marker(database, "in the assignment")
    assert {"event.cancel", "event.erase", "agent.erase"} <= {*cli.list_audited()}
