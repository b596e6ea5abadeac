"""Run the commands of /llms.txt on a server that requires signatures, each in a new shell."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import httpx2
import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.questions import reply
from tests.blueprints.support.administration import administrator, change
from tests.docs.request_table import list_table_commands
from tests.support.serving import Serve
from tests.support.world import Caller, World, verbs

PROGRAMS = ("sh", "curl", "openssl", "cat", "date", "dirname", "sed")
"""The only programs that the commands can find."""


@dataclass(frozen=True, slots=True)
class Reader:
    """A model that has the text of /llms.txt and a folder."""

    text: str
    folder: Path

    def run(self, marker: str, /, **values: object) -> subprocess.CompletedProcess[str]:
        """Run the only command that contains `marker`, with values for its placeholders."""
        commands = [
            *re.findall(r"^```sh\n(.*?)^```$", self.text, re.MULTILINE | re.DOTALL),
            *(f"{command}\n" for command in re.findall(r"`(sh restante\.sh \S+)`", self.text)),
            *list_table_commands(self.text).values(),
        ]
        (script,) = (command for command in commands if marker in command)
        for placeholder, value in values.items():
            script = script.replace(placeholder, str(value))
        return subprocess.run(
            ["sh", "-ec", script],
            cwd=self.folder,
            env={"PATH": str(self.folder / "bin")},
            capture_output=True,
            text=True,
            check=False,
        )

    def call(self, marker: str, /, **values: object) -> Any:
        done = self.run(marker, **values)
        assert (done.returncode, done.stderr) == (0, ""), done.stdout
        return json.loads(done.stdout)

    def set_up(self, client_id: str, secret: str) -> None:
        done = self.run("YOUR_CLIENT_ID", YOUR_CLIENT_ID=client_id, YOUR_CLIENT_SECRET=secret)
        assert done.returncode == 0, done.stderr

    def claim(self) -> Any:
        (event,) = self.call('"describe"')["events"]
        return event

    def settle(self, marker: str, event: Any) -> Any:
        return self.call(marker, EVENT_ID=event["event_id"], GENERATION=event["claim_generation"])


@pytest.fixture
def world_database_url(migrated_on: Callable[[str], str]) -> str:
    """Use a database that a real server can share."""
    return migrated_on("sqlite")


@pytest.fixture
def agent(world: World) -> Caller:
    world.tenant("strict", "main", require_signatures=True)
    return world.agent("strict", "helper", verbs("main"))


@pytest.fixture
def reader(world: World, agent: Caller, serve: Serve, tmp_path: Path) -> Reader:
    """A reader who has saved the credentials of `agent`. `calls` logs each program's arguments."""
    folder = tmp_path / "a folder"
    (folder / "bin").mkdir(parents=True)
    for name in PROGRAMS:
        wrapper = folder / "bin" / name
        log = f'printf "%s\\n" "$*" >> "{folder}/calls"' if name != "sh" else ""
        wrapper.write_text(f'#!/bin/sh\n{log}\nexec {shutil.which(name)} "$@"\n')
        wrapper.chmod(0o755)
    served = serve(world.state.settings.database_url)
    reader = Reader(httpx2.get(f"{served.url}/llms.txt").raise_for_status().text, folder)
    reader.set_up(agent.id, agent.secret)
    return reader


def test_reader_publishes_claims_asks_releases_and_acks(
    world: World, agent: Caller, reader: Reader
) -> None:
    person = signed_in(world, tenant="strict", role=Role.OPERATOR, email="member@example.com")
    approvals = world.agent("strict", "approvals", verbs("main"))
    change(administrator(world, "strict"), approvals, answered_by=["member@example.com"])
    assert agent.post("A/inbox/claim").json["type"] == "/problems/signature-missing"

    agents = reader.call("restante.sh agents\n")["agents"]
    assert {found["name"] for found in agents} == {"approvals", "helper"}
    publish = {"AGENT_NAME": "helper", "UNIQUE_KEY": "first"}
    (sent,) = reader.call("restante.sh events '", **publish)["events"]
    reader.call("restante.sh events '", **publish)
    (listed,) = reader.call("status=open")["events"]
    assert (listed["event_id"], listed["status"]) == (sent["event_id"], "pending")

    event = reader.claim()
    assert event["producer"]["signed"]
    reader.settle("/renew", event)
    at_once = replace(
        reader, text=reader.text.replace('"delay_seconds": 300', '"delay_seconds": 0')
    )
    assert at_once.settle('"delay_seconds"', event)["status"] == "pending"

    question_id = reader.settle('"ask"', reader.claim())["question_id"]
    assert reader.call("inbox/claim' ")["events"] == []  # The table's claim
    reply(person, question_id, decision="decline")
    event = reader.claim()
    answer = event["answer"]
    assert (answer["status"], answer["result"]["decision"]) == ("completed", "decline")
    assert answer["answered_by"]["email"] == "member@example.com"
    assert "text" in answer["question"]

    assert reader.settle("/ack", event)["status"] == "completed"
    receipt = reader.call("events/EVENT_ID", EVENT_ID=sent["event_id"])
    assert (receipt["status"], receipt["result"]) == ("completed", {"text": "Done."})
    assert reader.call("status=open")["events"] == []


def test_secret_and_token_stay_out_of_arguments_and_shared_files(
    agent: Caller, reader: Reader
) -> None:
    reader.call("restante.sh events '", AGENT_NAME="helper", UNIQUE_KEY="first")
    arguments = (reader.folder / "calls").read_text()
    assert "Signature-Input" in arguments
    assert agent.secret not in arguments
    assert not re.search(r"eyJ[\w-]+\.eyJ", arguments)  # A random signature can contain `eyJ`.
    assert (reader.folder / "restante.env").stat().st_mode & 0o077 == 0


def test_failed_request_prints_the_error_and_fails(agent: Caller, reader: Reader) -> None:
    done = reader.run("restante.sh events '", AGENT_NAME="nobody")
    assert done.returncode != 0
    assert json.loads(done.stdout)["type"] == "/problems/recipient-refused"
    reader.set_up(agent.id, "wrong")
    done = reader.run('"describe"')
    assert done.returncode != 0
    assert json.loads(done.stdout)["error"] == "invalid_client"
