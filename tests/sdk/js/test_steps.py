"""Saved steps in real JavaScript workers and receivers, with a real server."""

from __future__ import annotations

import json
import random
import signal
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import psutil
import pytest

from restante_agent import Publication
from tests.end_to_end.progress.receivers import CallbackServer
from tests.sdk.js.node_tests import with_package
from tests.sdk.python.real_server import PROJECT, Account, SdkServer, shorten_leases
from tests.support.processes import Process
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import Serve, inherit_environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

STEPS, KILLS = 20, 50

PRELUDE = """
import { appendFileSync, existsSync, readFileSync } from "node:fs";
import { createServer } from "node:https";
import { setTimeout as sleep } from "node:timers/promises";
import { Agent, Client, Reject } from "restante-agent";
import { Receiver } from "restante-agent/callbacks";

const record = (value) => (appendFileSync("records", `${JSON.stringify(value)}\\n`), value);
const drain = (handle, options, client = new Client()) =>
  new Agent(client, handle, options).run({ untilEmpty: true, giveUpSeconds: null });
"""


class Agent:
    """An agent whose programs each run in a new process, with their own state directory."""

    def __init__(self, server: SdkServer, folder: Path, *actions: str) -> None:
        self.account = server.agent(*actions)
        self.client = self.account.client()
        self.folder = with_package(folder)
        self._processes: list[Process] = []
        (folder / "records").touch()

    def publish(self, **payload: object) -> str:
        publication = Publication(
            recipients=[self.account.client_id],
            project=PROJECT,
            type="job",
            payload=payload,
            max_attempts=100,
            backoff_base_seconds=0.001,
            backoff_max_seconds=0.001,
        )
        return self.client.publish_many([publication]).events[0].event_id

    def start(self, program: str, env: Mapping[str, str] | None = None) -> Process:
        path = self.folder / f"program-{len(self._processes)}.mjs"
        path.write_text(PRELUDE + program)
        process = Process(
            [skip_if_unavailable(node), path],
            log=path.with_suffix(".log"),
            env=env or self.account.environment(path.with_suffix(".state")),
            cwd=self.folder,
        )
        self._processes.append(process)
        return process

    def run(self, program: str) -> None:
        wait_for_exit(self.start(program))

    def read_records(self) -> list[Any]:
        return [json.loads(line) for line in (self.folder / "records").read_text().split("\n")[:-1]]

    def wait_for_status(self, event_id: str, status: str) -> Any:
        wait_until(lambda: self.client.receipts.get(event_id).status == status, f"status {status}")
        return self.client.receipts.get(event_id)

    def close(self) -> None:
        for process in self._processes:
            process.kill_group()
        self.client.close()


def wait_for_exit(process: Process, status: int = 0) -> None:
    assert process.popen.wait(120) == status, process.tail()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CallbackServer]:
    started = CallbackServer(tmp_path_factory.mktemp("served"))
    yield started
    started.served.kill()


@pytest.fixture
def agent(server: SdkServer, tmp_path: Path) -> Iterator[Agent]:
    created = Agent(server, tmp_path, "read", "claim", "publish", "callback")
    yield created
    created.close()


@pytest.fixture
def agent_on_backend(migrated_database_url: str, serve: Serve, tmp_path: Path) -> Iterator[Agent]:
    created = Agent(SdkServer(serve(migrated_database_url)), tmp_path)
    yield created
    created.close()


# The worker dies `delayMs` after it has started `stepsLeft` functions. Its number is each result.
JOB = """
async function handle({ event, step }) {
  const results = [];
  for (let index = 0; index < steps; index += 1) {
    const note = (kind) => record([kind, event.event_id, index, worker]);
    results.push(await step(`step-${index}`, async () => {
      note("ran");
      if (--stepsLeft === 0) setTimeout(() => process.kill(process.pid, "SIGKILL"), delayMs);
      await sleep(index % 3);
      return worker;
    }));
    note("returned");
  }
  return results;
}
await new Agent(new Client(), handle, { concurrency: 2, prefetch: false, leaseSeconds: 600 }).run();
"""


def count_interrupted_workers(records: list[Any]) -> int:
    """Return how many workers have ended after a job's first function and before its last step."""
    started = {(event_id, worker) for kind, event_id, _, worker in records if kind == "ran"}
    ended = {
        (event_id, worker)
        for kind, event_id, index, worker in records
        if (kind, index) == ("returned", STEPS - 1)
    }
    return len({worker for _, worker in started - ended})


@pytest.mark.all_databases
def test_killed_jobs_continue_on_other_workers(agent_on_backend: Agent) -> None:
    agent, choose = agent_on_backend, random.Random(105)
    event_ids = [agent.publish()]
    for worker in range(2 * KILLS):
        if count_interrupted_workers(agent.read_records()) == KILLS:
            break
        if worker % 2 == 0:  # One job has more steps than two workers start.
            event_ids.append(agent.publish())
        settings = f"worker = {worker}, stepsLeft = {choose.randint(1, 9)}"
        settings += f", delayMs = {choose.randrange(10)}, steps = {STEPS}"
        wait_for_exit(agent.start(f"let {settings};{JOB}"), -signal.SIGKILL)
        shorten_leases(agent.client)
    assert count_interrupted_workers(agent.read_records()) == KILLS
    wait_until(lambda: shorten_leases(agent.client) == 0, "all leases have expired")
    agent.start(f"let worker = -1, stepsLeft = Infinity, steps = {STEPS};{JOB}")
    results = {
        event_id: agent.wait_for_status(event_id, "completed").result for event_id in event_ids
    }

    runners: dict[tuple[str, int], list[int]] = defaultdict(list)
    saved = set()
    for kind, event_id, index, worker in agent.read_records():
        if kind == "ran":
            assert (event_id, index) not in saved
            runners[event_id, index].append(worker)
        else:
            saved.add((event_id, index))
    for event_id, result in results.items():
        assert result == [runners[event_id, index][-1] for index in range(STEPS)]
        assert len(set(result)) > 1 or -1 in result
    lost = Counter((key[0], worker) for key, workers in runners.items() for worker in workers[:-1])
    assert set(lost.values()) == {1}


def redrive(server: SdkServer, event_id: str) -> None:
    server.command.text("quarantine", "redrive", event_id, "--tenant", server.tenant, "--reason=x")


def test_step_is_not_repeated_after_an_ask_a_retry_or_a_redrive(
    server: SdkServer, agent: Agent
) -> None:
    reviewer = server.agent()
    program = f"""
    await new Agent(new Client(), async ({{ step, ask, attempts, redriven }}) => {{
      const draft = await step("draft", () => record("draft"));
      await ask("review", "{reviewer.client_id}", {{ draft }});
      const sent = await step("send", () => record("send"));
      if (redriven) return [draft, sent];
      if (attempts === 1) throw new Error(record("failure"));
      return new Reject(record("rejection"));
    }}).run();
    """
    event_id = agent.publish()
    agent.start(program)
    with reviewer.client() as client:
        (question,) = wait_until(lambda: list(client.claim()), "a question")
        client.ack(question, result="yes")
    agent.wait_for_status(event_id, "quarantined")
    redrive(server, event_id)
    assert agent.wait_for_status(event_id, "completed").result == ["draft", "send"]
    assert agent.read_records() == ["draft", "send", "failure", "rejection"]


def test_job_of_1000_steps_completes(agent: Agent) -> None:
    event_id = agent.publish()
    agent.run("""
    await drain(async ({ step }) => {
      let total = 0;
      for (let n = 0; n < 1000; n += 1) total += await step(`row-${n}`, () => 1);
      return total;
    });
    """)
    assert agent.client.receipts.get(event_id).result == 1000


@pytest.mark.parametrize(
    ("payload", "ending", "code"),
    [
        ("({ secret: redriven || generation })", "ack", "question_changed"),
        ("({ secret: 1 })", "reject", "ask_failed"),
    ],
)
def test_redrive_asks_the_question_that_caused_the_quarantine(
    server: SdkServer, agent: Agent, payload: str, ending: str, code: str
) -> None:
    reviewer = server.agent()
    event_id = agent.publish()
    agent.start(f"""
    await new Agent(new Client(), async ({{ ask, step, generation, redriven }}) => {{
      return (await step("tool", () => ask("review", "{reviewer.client_id}", {payload}))).value;
    }}).run();
    """)
    with reviewer.client() as client:
        (question,) = wait_until(lambda: list(client.claim()), "a question")
        if ending == "ack":
            client.ack(question)
        else:
            client.reject(question, reason="secret")
        reason = str(agent.wait_for_status(event_id, "quarantined").last_error)
        assert f'{code}: The question "review"' in reason
        assert "secret" not in reason
        redrive(server, event_id)
        (question,) = wait_until(lambda: list(client.claim()), "the question again")
        client.ack(question, result="yes")
    assert agent.wait_for_status(event_id, "completed").result == "yes"


@pytest.mark.parametrize("size", [300_000, 20_000_000])
def test_question_that_is_too_large_rejects_the_event(agent: Agent, size: int) -> None:
    event_id = agent.publish()
    agent.run(f'await drain(({{ ask }}) => ask("a", "approvals", {{ text: "x".repeat({size}) }}));')
    assert "question_too_large" in str(agent.wait_for_status(event_id, "quarantined").last_error)


def test_save_survives_a_lost_response(agent: Agent) -> None:
    event_id = agent.publish()
    agent.run("""
    let losses = 1;
    async function loseResponse(url, request) {
      const response = await fetch(url, request);
      if (!request.body?.includes('"step"') || losses-- < 1) return response;
      await response.text();
      throw new TypeError(record("lost"));
    }
    await drain(({ step }) => step("a", () => record("a")), {}, new Client({ fetch: loseResponse }));
    """)
    assert agent.client.receipts.get(event_id).result == "a"
    assert agent.read_records() == ["a", "lost"]


def test_save_survives_a_restart_of_the_server(server: SdkServer, agent: Agent) -> None:
    event_id = agent.publish()
    worker = agent.start("""
    await drain(async ({ step }) => {
      await step("a", async () => {
        record("a");
        while (!existsSync("server-is-down")) await sleep(10);
      });
      return step("b", () => record("b"));
    }, { stream: false, leaseSeconds: 600 });
    """)
    wait_until(agent.read_records, "the first step runs")
    server.served.kill()
    try:
        (agent.folder / "server-is-down").touch()
        wait_until(lambda: "became unavailable" in worker.tail(), "a save has failed")
    finally:
        server.served.restart()
    wait_for_exit(worker)
    assert agent.client.receipts.get(event_id).result == "b"
    assert agent.read_records() == ["a", "b"]


def freeze_in_first_step(agent: Agent, event_id: str) -> Process:
    """Return a worker that was stopped during its first step, and whose lease has expired."""
    worker = agent.start("""
    await drain(async ({ step }) => {
      await step("a", () => process.kill(process.pid, "SIGSTOP") && record("a"));
      return step("b", () => record("b"));
    }, { leaseSeconds: 2 });
    """)
    wait_until(lambda: psutil.Process(worker.pid).status() == psutil.STATUS_STOPPED, "a freeze")
    agent.wait_for_status(event_id, "pending")
    return worker


def test_frozen_worker_goes_on_if_its_lease_has_only_expired(agent: Agent) -> None:
    event_id = agent.publish()
    worker = freeze_in_first_step(agent, event_id)
    worker.signal(signal.SIGCONT)
    wait_for_exit(worker)
    assert agent.client.receipts.get(event_id).result == "b"
    assert agent.read_records() == ["a", "b"]


def test_frozen_worker_saves_nothing_if_another_has_its_event(agent: Agent) -> None:
    worker = freeze_in_first_step(agent, agent.publish())
    wait_until(lambda: len(agent.client.claim(lease_seconds=600)), "another worker has the event")
    worker.signal(signal.SIGCONT)
    wait_for_exit(worker)
    assert agent.read_records() == ["a"]
    agent.run("record((await new Client().leases.list()).events.map(({ steps }) => steps ?? {}));")
    assert agent.read_records()[-1] == [{}]


@pytest.mark.parametrize(
    ("result", "code"),
    [
        ('"secret".repeat(1_390_000)', "step_too_large"),  # It fits only without the first step.
        ('"secret".repeat(3_000_000)', "step_too_large"),
        ("({ secret: new Map() })", "step_invalid"),
    ],
)
def test_result_that_cannot_be_saved_rejects_the_event(
    agent: Agent, result: str, code: str
) -> None:
    event_id = agent.publish()
    agent.run(f"""
    await drain(async ({{ step }}) => {{
      await step("first", () => "x".repeat(100_000));
      await step("draft", () => record("draft") && {result});
    }});
    """)
    reason = str(agent.wait_for_status(event_id, "quarantined").last_error)
    assert f'{code}: The result of the step "draft"' in reason
    assert "secret" not in reason
    assert agent.read_records() == ["draft"]


RECEIVER = """
async function handle({ step, attempts }) {
  const draft = await step("draft", () => record("draft")).catch((error) => {
    record(error.name);
    throw error;
  });
  if (attempts === 1) throw new Error(record("failure"));
  return draft;
}
const pem = readFileSync(process.env.PEM_FILE);
createServer({ key: pem, cert: pem }, new Receiver(handle).handleNode).listen(process.env.PORT, "127.0.0.1");
"""


def start_receiver(server: CallbackServer, agent: Agent, credentials: Account | None) -> None:
    variables, state = server.receiver_variables, agent.folder / "state"
    env = credentials.environment(state) if credentials else inherit_environment()
    receiver = agent.start(RECEIVER, env | variables)
    server.connect_receiver(receiver, agent.account.environment(state) | variables)


def test_receiver_saves_steps_with_its_agents_credentials(
    server: CallbackServer, agent: Agent
) -> None:
    start_receiver(server, agent, agent.account)
    assert agent.wait_for_status(agent.publish(), "completed").result == "draft"
    assert agent.read_records() == ["draft", "failure"]


@pytest.mark.parametrize("has_other_credentials", [False, True])
def test_receiver_without_its_agents_credentials_runs_no_step(
    server: CallbackServer, agent: Agent, *, has_other_credentials: bool
) -> None:
    start_receiver(server, agent, server.agent() if has_other_credentials else None)
    event_id = agent.publish()
    wait_until(agent.read_records, "the handler has run")
    wait_until(lambda: agent.client.receipts.get(event_id).attempts == 0, "no attempt is used")
    assert set(agent.read_records()) == {"Outage"}
