"""Kill or stop a job with steps and questions at random moments, and let another process go on.

The handlers catch every error, and take a question that has raised one for an acceptance.
"""

from __future__ import annotations

import json
import random
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.end_to_end.progress.receivers import RECEIVERS, CallbackServer
from tests.sdk.js.node_tests import with_package
from tests.sdk.python.logins import InvitedMember
from tests.sdk.python.real_server import shorten_leases
from tests.support.ports import is_listening
from tests.support.processes import Process
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.all_databases, pytest.mark.timeout(400)]

INTERRUPTIONS = 7
EMAIL = "approver@example.com"
DECISIONS = {"backup": "accept", "drop": "decline", "deploy": "accept"}
STEPS = [f"{action}-{number}" for action in DECISIONS for number in range(3)] + ["backup", "deploy"]

# A process sends itself SIGNAL, DELAY_MS after it has started FUNCTIONS functions of steps.
PYTHON_HANDLER = """
import itertools, json, os, signal, threading, time
from contextlib import suppress

started = itertools.count(1)

def handle(delivery):
    def record(kind, name):
        with open("records", "a") as file:
            file.write(json.dumps([kind, delivery.event_id, name]) + "\\n")

    def work(name):
        record("ran", name)
        if next(started) == int(os.environ["FUNCTIONS"]):
            target = os.getpid(), signal.Signals[os.environ["SIGNAL"]]
            threading.Timer(int(os.environ["DELAY_MS"]) / 1000, os.kill, target).start()
        time.sleep(0.01)

    def step(name):
        with suppress(BaseException):
            delivery.step(name, lambda: work(name))
            record("saved", name)

    def is_declined(name, to):
        with suppress(BaseException):
            return delivery.ask(name, to, {"text": name, "job": delivery.event_id}).decision == "decline"

    is_declined("facts", "researcher")
    for action in ("backup", "drop", "deploy"):
        for number in range(3):
            step(f"{action}-{number}")
        if not is_declined(action, "approvals"):
            step(action)
    return "done"
"""
JAVASCRIPT_HANDLER = """
import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

const { FUNCTIONS, SIGNAL, DELAY_MS } = process.env;
let started = 0;

export async function handle(delivery) {
  const job = delivery.event.event_id;
  const record = (kind, name) => appendFileSync("records", `${JSON.stringify([kind, job, name])}\\n`);
  async function work(name) {
    record("ran", name);
    const interrupt = () => process.kill(process.pid, SIGNAL);
    if (++started === Number(FUNCTIONS)) setTimeout(interrupt, Number(DELAY_MS));
    await sleep(10);
  }
  const step = (name) => delivery.step(name, () => work(name)).then(() => record("saved", name), () => {});
  const isDeclined = (name, to) =>
    delivery.ask(name, to, { text: name, job }).then(({ decision }) => decision === "decline", () => false);

  await isDeclined("facts", "researcher");
  for (const action of ["backup", "drop", "deploy"]) {
    for (let number = 0; number < 3; number += 1) await step(`${action}-${number}`);
    if (!(await isDeclined(action, "approvals"))) await step(action);
  }
  return "done";
}
"""
PROGRAMS = {
    "worker.py": """
from handler import handle
from restante_agent import Agent, Client

Agent(Client(), handle).run()
""",
    "worker.mjs": """
import { Agent, Client } from "restante-agent";
import { handle } from "./handler.mjs";

await new Agent(new Client(), handle).run();
""",
    "fastapi_receiver.py": RECEIVERS["fastapi_receiver.py"],
    "receiver.mjs": RECEIVERS["receiver.mjs"],
}


class Office:
    """An agent that always has a job, and the researcher and the person whom it asks."""

    def __init__(self, server: CallbackServer, folder: Path, stack: ExitStack) -> None:
        self.server, self.folder, self.stack = server, with_package(folder), stack
        self.account = server.agent("read", "claim", "publish", "callback")
        self.client = stack.enter_context(self.account.client())
        self.researcher = stack.enter_context(server.named_agent("researcher").client())
        self.approvals = stack.enter_context(server.named_agent("approvals").client())
        self.person = InvitedMember(server.served, server.tenant, EMAIL)
        stack.callback(self.person.http.close)
        server.administer("PATCH", f"agents/{self.approvals.agent_id}", answered_by=[EMAIL])
        self.jobs: list[str] = []
        self.asked: list[tuple[str, str]] = []
        (folder / "handler.py").write_text(PYTHON_HANDLER)
        (folder / "handler.mjs").write_text(JAVASCRIPT_HANDLER)

    def start(self, program: str, number: int, **variables: str) -> Process:
        if "worker" in program:
            shorten_leases(self.client)
        (self.folder / program).write_text(PROGRAMS[program])
        runtime = sys.executable if program.endswith(".py") else skip_if_unavailable(node)
        env = self.account.environment(self.folder / f"state-{number}")
        env |= self.server.receiver_variables | variables
        log = self.folder / f"{number}.log"
        process = Process([runtime, program], log=log, env=env, cwd=self.folder)
        self.stack.callback(process.kill_group)
        if number == 0 and "receiver" in program:
            self.server.connect_receiver(process, env)
        elif "receiver" in program:
            self.skip_callback_delays(int(env["PORT"]))
        return process

    def skip_callback_delays(self, port: int) -> None:
        """Select Retry now, because the server otherwise waits up to a minute for a dead receiver."""
        wait_until(lambda: is_listening(port), "the receiver to listen")
        (callback,) = self.client.callbacks.list()
        self.submit(f"/inboxes/{self.account.client_id}/retry", shown_at="2100-01-01")
        self.submit(f"/callbacks/{callback.callback_id}/retry")

    def submit(self, action: str, **fields: str) -> None:
        csrf = self.person.page.all("input", name="csrf")[0].attributes["value"]
        response = self.person.http.post(action, data={"csrf": csrf, **fields})
        assert response.status_code == 200, response.text

    def answer_questions(self) -> bool:
        """Answer the open questions. Return whether the latest job has ended."""
        for question in self.researcher.claim():
            self.asked.append((question.payload["job"], "facts"))
            self.researcher.ack(question, result={"decision": "decline"})
        for listed in self.client.receipts.list(recipient=self.approvals.agent_id).events:
            if listed.status != "pending":
                continue
            payload = self.approvals.events.get(listed.event_id).payload
            self.asked.append((payload["job"], payload["text"]))
            self.submit(f"/questions/{listed.event_id}", decision=DECISIONS[payload["text"]])
        return self.client.receipts.get(self.jobs[-1]).status not in ("pending", "claimed")

    def work_until_exit(self, process: Process) -> None:
        def has_exited() -> bool:
            if not self.jobs or self.answer_questions():
                retry = {"backoff_base_seconds": 0, "backoff_max_seconds": 0}
                self.jobs.append(self.client.publish(self.account.client_id, {}, **retry).event_id)
            return not process.is_running()

        wait_until(has_exited, "the interruption", timeout_seconds=120)


@pytest.mark.parametrize("program", PROGRAMS)
def test_interrupted_job_repeats_nothing_and_does_only_what_was_accepted(
    program: str, migrated_database_url: str, tmp_path: Path
) -> None:
    choose = random.Random(f"{program} {migrated_database_url.partition(':')[0]}")
    server = CallbackServer(tmp_path, migrated_database_url)
    with server.served, ExitStack() as stack:
        office = Office(server, tmp_path, stack)
        for number in range(INTERRUPTIONS):
            moment = {"FUNCTIONS": str(choose.randint(2, 5)), "DELAY_MS": str(choose.randrange(40))}
            signal = "SIGTERM" if number % 2 else "SIGKILL"
            office.work_until_exit(office.start(program, number, SIGNAL=signal, **moment))
        office.start(program, INTERRUPTIONS, FUNCTIONS="0")
        wait_until(office.answer_questions, "the last job to end", timeout_seconds=120)
        assert {office.client.receipts.get(job).result for job in office.jobs} == {"done"}

    questions = [(job, name) for job in office.jobs for name in ("facts", *DECISIONS)]
    assert office.asked == questions
    runs, saved = Counter(), set()
    for kind, *step in map(json.loads, (tmp_path / "records").read_text().splitlines()):
        if kind == "ran":
            assert tuple(step) not in saved
            runs[tuple(step)] += 1
        else:
            saved.add(tuple(step))
    assert set(runs) == saved == {(job, name) for job in office.jobs for name in STEPS}
    assert runs.total() - len(runs) <= INTERRUPTIONS
