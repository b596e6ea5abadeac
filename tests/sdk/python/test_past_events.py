"""A past job runs in a unit test of either SDK, from the output of `restante event show --json`."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from restante_agent import Agent, Delivery
from restante_agent.testing import get_questions, get_saved_steps, make_delivery, run_handler
from tests.blueprints.support.events import settle_next
from tests.blueprints.support.people import Person
from tests.sdk.js.node_tests import run_program, with_package
from tests.sdk.python.real_server import Account
from tests.support.serving import LiveServer
from tests.support.world import open_world, verbs

pytestmark = pytest.mark.slow

PAYLOAD = {"order": 2**70}
RESULT = {"sent": "Edited", "title": "Ticket 7", "order": str(2**70)}
JAVASCRIPT = """
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { getQuestions, makeDelivery, runHandler } from "restante-agent/testing";

const text = readFileSync("job.json", "utf8");
const job = JSON.parse(text);
let calls = [];
async function handle({ event, payload, step, ask }) {
  const call = (name, result) => step(name, () => (calls.push(name), result));
  await call("9", "read");
  const facts = await step("research", async () => (await ask("facts", "researcher", {})).value);
  const draft = await call("1", `New prompt: ${facts}`);
  const review = await ask("review", "approvals", { text: "Send?", proposal: draft });
  return { sent: await call("send", review.value), title: event.title, order: String(payload.order) };
}

const result = await runHandler(handle, makeDelivery(text));
assert.equal((await runHandler(handle, makeDelivery(job))).sent, "Edited");
assert.deepEqual(calls, []);

const anew = makeDelivery(job, { fromStep: "1" });
assert.equal(await runHandler(handle, anew), undefined);
assert.deepEqual([calls, getQuestions(anew).review.payload.proposal], [["1"], "New prompt: 42"]);
const accepted = makeDelivery(job, { fromStep: "1", answers: { review: "accept" }, title: "Mine" });
assert.equal((await runHandler(handle, accepted)).sent, "New prompt: 42");
assert.equal(accepted.event.title, "Mine");
const { steps, answers } = makeDelivery(job, { fromStep: "research" }).event;
assert.deepEqual([steps, answers], [{ 9: "read" }, {}]);
assert.deepEqual(job, JSON.parse(text));

assert.throws(() => makeDelivery(job, { fromStep: "typo" }), /"9", "research", "1", "send"/);
for (const saved of [`\\ufeff${text}`, Buffer.from(`\\ufeff${text}`)]) {
  assert.deepEqual(makeDelivery(saved).event.steps, makeDelivery(text).event.steps);
}
for (const damaged of [text.slice(0, -9), "", Buffer.from(`\\ufeff${text}`, "utf16le")]) {
  assert.throws(() => makeDelivery(damaged, { fromStep: "1" }), /not valid JSON in UTF-8/);
}
assert.throws(() => makeDelivery('{"events": []}'), /not that of a past event/);
assert.throws(() => makeDelivery({}, { fromStep: "1" }), /event show/);
assert.throws(() => makeDelivery({ ...job, incomplete: "It was erased." }), /It was erased/);
for (const payload of [{ ...job, format: "json" }, { format: job.format }]) {
  assert.deepEqual(makeDelivery(payload).payload, payload);
}
console.log(JSON.stringify(result));
"""


class Handler:
    """Records which step functions have run. JavaScript would reorder names such as these."""

    def __init__(self, prompt: str = "New prompt") -> None:
        self.prompt, self.calls = prompt, list[str]()

    def __call__(self, delivery: Delivery) -> dict[str, Any]:
        def call(name: str, result: Any) -> Any:
            def function() -> Any:
                self.calls.append(name)
                return result

            return delivery.step(name, function)

        call("9", "read")
        facts = delivery.step("research", lambda: delivery.ask("facts", "researcher", {}).value)
        draft = call("1", f"{self.prompt}: {facts}")
        review = delivery.ask("review", "approvals", {"text": "Send?", "proposal": draft})
        order = str(delivery.payload["order"])
        return {"sent": call("send", review.value), "title": delivery.event.title, "order": order}


@dataclass
class PastJob:
    """A job that a real worker has completed, and the text that `event show --json` printed."""

    server: LiveServer
    writer: Account
    person: Person
    text: str = ""

    def work(self, handler: Handler) -> None:
        with self.writer.client() as client:
            Agent(client, handler, state_dir=self.server.log.parent).run(until_empty=True)

    def edit_question(self) -> None:
        question = self.person.inbox.get("A/inbox").json["events"][-1]
        self.person.answer(question["event_id"], "edit", proposal="Edited")


@pytest.fixture(scope="module")
def past(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PastJob]:
    with (
        LiveServer.in_folder(tmp_path_factory.mktemp("past")) as server,
        open_world(server.database_url, {}) as world,
    ):
        server.command.text("project", "update", "main", "--keep-payload-seconds", "3600")
        writer, researcher = (
            world.agent("acme", n, verbs("main")) for n in ("writer", "researcher")
        )
        job = PastJob(server, Account(server.url, writer.id, writer.secret), Person.create(world))
        (event,) = researcher.publish(writer, payload=PAYLOAD, title="Ticket 7")
        job.work(Handler("Old prompt"))
        settle_next(researcher, "ack", result=42)
        job.work(Handler("Old prompt"))
        job.edit_question()
        job.work(Handler("Old prompt"))
        job.text = server.command.text("event", "show", event["event_id"], "--json")
        yield job


def test_past_job_runs_without_any_step_function(past: PastJob) -> None:
    job, handler = json.loads(past.text), Handler()
    for given in (job, past.text, past.text.encode()):
        delivery = make_delivery(given)
        assert run_handler(handler, delivery) == job["result"] == RESULT
        assert delivery.event.event_id == job["event_id"]
    assert handler.calls == []


def test_step_runs_anew_and_arguments_override_the_past(past: PastJob) -> None:
    job, handler = json.loads(past.text), Handler()
    assert run_handler(handler, delivery := make_delivery(job, from_step="1")) is None
    assert handler.calls == ["1"]
    assert get_questions(delivery)["review"]["payload"]["proposal"] == "New prompt: 42"
    delivery = make_delivery(job, from_step="1", answers={"review": "accept"}, title="Mine")
    assert run_handler(handler, delivery) == RESULT | {"sent": "New prompt: 42", "title": "Mine"}
    assert run_handler(handler, delivery := make_delivery(job, from_step="research")) is None
    assert get_saved_steps(delivery) == {"9": "read"}
    assert job == json.loads(past.text)


def test_saved_file_opens_or_its_error_names_the_cause(past: PastJob, tmp_path: Path) -> None:
    text = json.dumps(json.loads(past.text))
    (file := tmp_path / "job.json").write_text(text, "utf-16")
    for saved in (f"\ufeff{text}", text.encode("utf-8-sig"), text.encode("utf-16"), file):
        assert make_delivery(saved).event.steps == make_delivery(text).event.steps
    for damaged in (text[:-9].encode(), b"", '"é"'.encode("cp1252")):
        with pytest.raises(ValueError, match="not valid JSON"):
            make_delivery(damaged, from_step="1")
    with pytest.raises(ValueError, match="not that of a past event"):
        make_delivery(b'{"events": []}')


def test_wrong_input_is_refused_and_a_similar_payload_stays_one(past: PastJob) -> None:
    job = json.loads(past.text)
    with pytest.raises(ValueError, match="'9', 'research', '1', 'send'"):
        make_delivery(job, from_step="typo")
    with pytest.raises(ValueError, match="event show"):
        make_delivery({}, from_step="1")
    with pytest.raises(ValueError, match="It was erased"):
        make_delivery(job | {"incomplete": "It was erased."})
    for payload in (job | {"format": "json"}, {"format": job["format"]}):
        assert make_delivery(payload).payload == payload


def test_javascript_runs_the_same_job(past: PastJob, tmp_path: Path) -> None:
    (tmp_path / "job.json").write_text(past.text)
    done = run_program(with_package(tmp_path), JAVASCRIPT, {})
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == RESULT


def test_worker_continues_a_copy_at_the_chosen_step(past: PastJob) -> None:
    handler = Handler()
    past.server.command.text(
        "event", "resend", json.loads(past.text)["event_id"], "--from-step", "1"
    )
    past.work(handler)
    assert handler.calls == ["1"]
    past.edit_question()
    past.work(handler)
    assert handler.calls == ["1", "send"]
