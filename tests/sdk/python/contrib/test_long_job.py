"""Kill a long job of each framework at random moments, with a real server and the provider's client."""

from __future__ import annotations

import json
import random
import re
import shutil
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from itertools import accumulate, count
from pathlib import Path
from threading import Event

import psutil
import pytest

from tests.sdk.js.node_tests import NEWEST_NODE, install_node, with_package_and_ai_sdk
from tests.sdk.python.logins import InvitedMember
from tests.sdk.python.real_server import start_sdk_server
from tests.support.processes import Process
from tests.support.scripted_model import Blocks, Model, serve_model
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
wait_for = partial(wait_until, timeout_seconds=200)

PROGRAMS = Path(__file__).with_name("programs")
EMAIL, KILLS = "approver@example.com", 20
TURNS = [[("look_up", {"key": f"{turn}.{n}"}) for n in range(turn % 3 + 1)] for turn in range(29)]
TURNS[4].append(("look_up", {"key": "fails"}))
TURNS[9].insert(1, ("research", {"key": "history"}))
TURNS[16].append(("refund", {"key": "order", "amount": 900}))
TURNS[23].insert(0, ("delete_account", {"key": "account"}))
OUTPUTS_BEFORE = [0, *accumulate(map(len, TURNS))]


def pause(seconds):
    Event().wait(random.uniform(0, seconds))


class World(Model):
    """The model and the tools. Each call gets a new number, which shows in its result."""

    def __init__(self):
        super().__init__(respond=self.plan)
        self.numbers, self.calls, self.tool_calls = count(1), defaultdict(list), []
        self.has_called, self.may_finish = Event(), Event()

    def plan(self, request, outputs):
        turn = OUTPUTS_BEFORE.index(len(outputs))
        return Blocks(TURNS[turn]) if turn < len(TURNS) else "Done."

    def answer(self, path, request):
        number = next(self.numbers)
        if path == "/tool":
            self.calls[request["key"]].append(number)
            self.tool_calls.append(request)
            self.has_called.set()
            pause(0.03)
            return {"output": f"{'failed' if request['key'] == 'fails' else 'result'} #{number}"}
        turn = OUTPUTS_BEFORE.index(sum("output" in item for item in request["input"]))
        self.calls[turn].append(number)
        self.has_called.set()
        self.may_finish.wait(100) if turn == len(TURNS) else pause(0.02)
        response = super().answer(path, request)
        for index, item in enumerate(response["output"]):
            item["call_id"] = f"call_{number}_{index}"
        response["usage"] |= {"input_tokens": 100 + number, "output_tokens": number}
        return response


def kill_often(process, world):
    """Kill the worker shortly after random calls, whether those are in progress or being saved."""
    for progress in sorted(random.sample(range(1, OUTPUTS_BEFORE[-1] + len(TURNS)), KILLS)):
        while len(world.calls) < progress or not world.has_called.is_set():
            world.has_called.clear()
            assert world.has_called.wait(200), process.tail()
        pause(0.04)
        (worker,) = wait_for(psutil.Process(process.pid).children, "a worker")
        world.has_called.clear()
        worker.kill()
        wait_for(lambda: not worker.is_running(), "the worker's end")  # noqa: B023
    world.may_finish.set()


def build_command(framework, folder):
    if framework != "ai_sdk":
        return [sys.executable, "-P", PROGRAMS / "long_job.py", framework]
    program = shutil.copy(PROGRAMS / "long_job.mjs", with_package_and_ai_sdk(folder))
    return ["sh", "-c", 'while :; do "$0" "$1"; done', install_node(NEWEST_NODE), program]


def answer_person(person, text, **fields):
    def find():
        return re.search(
            rf"/questions/evt_\w+(?=[^<]*(<[^/][^<]*)*{text})", person.http.get("/questions").text
        )

    path = wait_for(find, f"the question about {text}")[0]
    person.post(path, csrf=person.page.all("input", name="csrf")[0].attributes["value"], **fields)


@pytest.mark.parametrize("framework", ["pydantic_ai", "openai_agents", "ai_sdk"])
def test_killed_job_repeats_no_saved_call(framework, tmp_path):
    command, world = build_command(framework, tmp_path), World()
    with ExitStack() as stack:
        server = start_sdk_server(tmp_path)
        stack.callback(server.served.stop)
        person = InvitedMember(server.served, server.tenant, EMAIL)
        stack.enter_context(closing(person.http))
        inbox = server.named_agent("approvals")
        server.administer("PATCH", f"agents/{inbox.client_id}", answered_by=[EMAIL])
        account, researcher = server.agent(), stack.enter_context(server.agent().client())
        retry = {"max_attempts": 100, "backoff_base_seconds": 0, "backoff_max_seconds": 0}
        event_id = researcher.publish(account.client_id, {"text": "Help."}, **retry).event_id

        stack.enter_context(serve_model(world))
        variables = account.environment(tmp_path / "state") | {
            "OPENAI_BASE_URL": f"{world.url}/v1",
            "OPENAI_API_KEY": "unused",
            "OPENAI_AGENTS_DISABLE_TRACING": "1",
            "TOOLS_URL": world.url,
            "RESEARCHER": researcher.agent_id,
        }
        process = Process(command, log=tmp_path / "agent.log", env=variables, cwd=tmp_path)
        stack.callback(process.kill_group)
        killing = stack.enter_context(ThreadPoolExecutor()).submit(kill_often, process, world)
        (question,) = wait_for(researcher.claim, "the question for the researcher")
        researcher.ack(question, result="Two orders.")
        answer_person(person, "refund", decision="edit", proposal='{"key": "order", "amount": 90}')
        answer_person(person, "delete_account", decision="decline")
        killing.result()
        wait_for(lambda: researcher.receipts.get(event_id).result == "Done.", "the result")
        page = person.http.get(f"/events/{event_id}").text

    # The final conversation has the last execution of each call, so none ran again once it was saved.
    items = world.requests[-1]["input"]
    calls = {item["call_id"]: item for item in items if item.get("type") == "function_call"}
    outputs = {
        json.loads(calls[item["call_id"]]["arguments"])["key"]: str(item["output"])
        for item in items
        if "output" in item
    }
    model_calls = [world.calls[turn][-1] for turn in range(30)]
    assert sorted({int(call_id.split("_")[1]) for call_id in calls}) == model_calls[:-1]
    assert "a person declined" in outputs.pop("account")
    assert "account" not in world.calls
    assert len(outputs) == OUTPUTS_BEFORE[-1] - 1
    for key, output in outputs.items():
        assert re.search(r"#(\d+)", output)[1] == str(world.calls[key][-1]), key
    assert "failed" in outputs["fails"]
    assert "Two orders." in outputs["history"]
    assert {call["amount"] for call in world.tool_calls if call["tool"] == "refund"} == {90}
    (refund,) = (call for call in calls.values() if call["name"] == "refund")
    assert json.loads(refund["arguments"])["amount"] == 90

    shown = dict(re.findall(r"(Turns|\w+ tokens) <b>([\d,]+)</b>", page))
    used = sum(model_calls)
    assert shown == {
        "Turns": "30",
        "Input tokens": f"{used + 3000:,}",
        "Output tokens": f"{used:,}",
    }
