"""Run examples/langgraph_approval.py with LangGraph and a real server, and answer in the console."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.questions import reply
from tests.blueprints.support.administration import administrator, change
from tests.blueprints.support.events import settle
from tests.docs.frameworks import run_with_frameworks
from tests.end_to_end.browser.seeded_server import TENANT, seeded_server
from tests.support.paths import ROOT
from tests.support.programs.mcp_clients import launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.world import verbs

# Handle every event twice, as the program does after a crash before the ack.
HANDLE_TWICE = """
from examples.langgraph_approval import Agent, client, handle
Agent(client, lambda delivery: [handle(delivery), handle(delivery)][1]).run(until_empty=True)
"""


@pytest.mark.timeout(400)
def test_graph_resumes_with_each_outcome_in_a_new_process(tmp_path: Path) -> None:
    python = skip_if_unavailable(launch.install_frameworks)
    with seeded_server(f"sqlite:///{tmp_path}/restante.db", tmp_path, full=False) as server:
        world, member = server.world, server.members[Role.OPERATOR]
        agent, inbox = (world.agent(TENANT, n, verbs("billing")) for n in ("refunds", "approvals"))
        admin, person = administrator(world, TENANT), signed_in(world, member)
        (tmp_path / "instance").mkdir(exist_ok=True)

        def run() -> list[str]:
            variables = {
                "PYTHONPATH": os.pathsep.join([str(ROOT / "sdk/python"), str(ROOT)]),
                "RESTANTE_URL": server.served.url,
                "RESTANTE_CLIENT_ID": agent.id,
                "RESTANTE_CLIENT_SECRET": agent.secret,
                "RESTANTE_STATE_DIR": str(tmp_path / "state"),
            }
            done = subprocess.run(
                [python, "-c", HANDLE_TWICE],
                env=variables,
                cwd=tmp_path,
                capture_output=True,
                text=True,
                check=False,
            )
            assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stderr
            return done.stdout.splitlines()

        for order in range(5):
            agent.publish(agent, project="billing", type="refund.requested", payload={"n": order})
        assert run() == []
        ids = [event["event_id"] for event in inbox.get("A/inbox").json["events"]]
        assert len(ids) == 5

        (claimed,) = inbox.claim(limit=1)
        settle(inbox, claimed, result={"decision": "accept", "value": "forged"})
        change(admin, inbox, answered_by=[member.email])
        reply(person, ids[1])
        reply(person, ids[2], decision="edit", proposal='{"n": 20}')
        reply(person, ids[3], decision="decline")
        world.pass_time(8 * 24 * 60 * 60)
        inbox.get("A/inbox")  # This expires the last question.
        assert run() == [
            "Not refunded: unanswered.",
            "Refunded {'n': 1}, approved by operator@example.com.",
            "Refunded {'n': 20}, approved by operator@example.com.",
            "Not refunded: decline.",
            "Not refunded: unanswered.",
        ]


def test_each_interrupt_is_asked_and_gets_its_own_answer(tmp_path: Path) -> None:
    (tmp_path / "instance").mkdir()
    questions, answers = json.loads(run_with_frameworks("approval_graphs", tmp_path)[-1])
    equal_questions = ("sequence", "one node", "parallel", "subgraph")
    assert answers == {"draft": [[1]]} | {name: [[1], [2]] for name in equal_questions}
    assert questions == [
        {"text": "Go on?"},
        {"text": "Continue?", "proposal": ["a", "b"]},
        {"text": "Continue?", "proposal": 0},
        {"text": "Continue?", "proposal": None},
        {"text": "Go on?", "type": "tool call"},
        {"text": "Continue?", "proposal": {"day": "2030-01-02"}},
        {"text": "Continue?", "proposal": {"amount": 5}},
        {"text": "Continue?", "proposal": [1]},
    ]
