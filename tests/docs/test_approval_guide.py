"""Withdraw an approval and hand a question over, with the commands of the guide to approvals."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from restante_agent import Agent, Delivery
from tests.docs.pages import find_blocks
from tests.sdk.python.logins import InvitedMember
from tests.sdk.python.real_server import SdkServer, start_sdk_server


@pytest.fixture
def server(tmp_path: Path) -> Iterator[SdkServer]:
    started = start_sdk_server(tmp_path)
    started.named_agent("approvals")
    yield started
    started.served.stop()


def invite(server: SdkServer, name: str) -> InvitedMember:
    return InvitedMember(server.served, server.tenant, f"{name}@example.com", role="reviewer")


def assign_to_reviewer(server: SdkServer) -> None:
    server.command.text("agent", "update", "approvals", "--answered-by", "reviewer@example.com")


def run_commands(server: SdkServer, heading: str, event_id: str = "") -> None:
    (script,) = find_blocks(heading, "sh", page="ask-a-person")
    for line in script.replace("$EVENT", event_id).splitlines():
        server.command.text(*shlex.split(line)[1:])


def list_questions(person: InvitedMember) -> set[str]:
    return set(re.findall(r"/questions/evt_\w+", person.http.get("/questions").text))


def accept(person: InvitedMember) -> None:
    (path,) = list_questions(person)
    person.post(
        path, csrf=person.page.all("input", name="csrf")[0].attributes["value"], decision="accept"
    )


def test_withdrawn_approval_is_asked_again_and_keeps_earlier_steps(
    server: SdkServer, tmp_path: Path
) -> None:
    calls: list[str] = []

    def handle(delivery: Delivery) -> None:
        delivery.step("build", lambda: calls.append("build"))
        delivery.ask("production", "approvals", {"text": "Deploy?"})
        delivery.step("deploy", lambda: calls.append("deploy"))

    reviewer = invite(server, "reviewer")
    with closing(reviewer.http), server.agent().client() as client:
        assign_to_reviewer(server)
        event_id = client.publish(client.agent_id, {}).event_id
        Agent(client, handle, state_dir=tmp_path).run(until_empty=True)
        accept(reviewer)
        run_commands(server, "Withdraw an approval", event_id)
        Agent(client, handle, state_dir=tmp_path).run(until_empty=True)
        assert calls == ["build"]
        accept(reviewer)
        Agent(client, handle, state_dir=tmp_path).run(until_empty=True)
    assert calls == ["build", "deploy"]


def test_substitute_sees_the_open_questions(server: SdkServer) -> None:
    reviewer, substitute = invite(server, "reviewer"), invite(server, "substitute")
    with closing(reviewer.http), closing(substitute.http), server.agent().client() as client:
        assign_to_reviewer(server)
        path = f"/questions/{client.publish('approvals', {'text': 'Deploy?'}).event_id}"
        assert list_questions(substitute) == set()
        run_commands(server, "Cover for a reviewer on holiday")
        assert list_questions(substitute) == list_questions(reviewer) == {path}
