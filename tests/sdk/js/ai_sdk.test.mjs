/** The adapter for Vercel's AI SDK, with the real AI SDK and a scripted model. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { APICallError, generateText, streamText, ToolLoopAgent } from "ai";
import { MockLanguageModelV4 } from "ai/test";
import { currentDelivery, Outage } from "restante-agent";
import { durable } from "restante-agent/ai-sdk";
import { getQuestions, makeDelivery, runHandler } from "restante-agent/testing";

import { APPROVAL, build, makeTool, SEND, startJob } from "./ai_sdk_agents.mjs";

test("a replay repeats no call and reports no tokens", async () => {
  const { run, prompts, sent } = build([[SEND, ["send", { text: "Bye" }]], [SEND]]);
  const job = startJob(run);
  assert.equal(await job.run(), "Go | sent Hello | sent Bye | sent Hello");
  assert.deepEqual(job.delivery.run, { turns: 3, inputTokens: 30, outputTokens: 6, costUsd: 0.75 });
  const names = ["model:1", "tool:1.1:send", "tool:1.2:send", "model:2", "tool:2.1:send", "model:3"];
  assert.deepEqual(new Set(Object.keys(job.steps)), new Set(names.map((name) => `bot:${name}`)));
  assert.equal(await job.run(), "Go | sent Hello | sent Bye | sent Hello");
  assert.deepEqual([prompts.length, sent.length, job.delivery.run], [3, 3, null]);
});

test("generateText is durable too, with a model from prepareStep", async () => {
  const { settings, prompts } = build([[SEND]]);
  const call = { ...settings, model: build().settings.model, prepareStep: () => ({ model: settings.model }) };
  const job = startJob(async () => (await durable(generateText, { name: "writer" })({ ...call, prompt: "Go" })).text);
  for (const _ of [1, 2]) assert.equal(await job.run(), "Go | sent Hello");
  assert.deepEqual([prompts.length, Object.keys(job.steps)[0]], [2, "writer:model:1"]);
});

test("the agent works outside a handler", async () => {
  assert.equal(await build([[SEND]]).run(), "Go | sent Hello");
  const { content } = await build([[SEND]], { send: { needsApproval: true } }).agent.generate({ prompt: "Go" });
  assert.equal(content.at(-1).type, "tool-approval-request");
  assert.throws(currentDelivery, /runHandler/);
});

test("an error that the model has seen is saved", async () => {
  let calls = 0;
  const flaky = makeTool(() => Promise.reject(new Error(`No route ${++calls}`)));
  const job = startJob(build([[["flaky", {}]]], { tools: { flaky } }).run);
  await job.run();
  delete job.steps["bot:model:2"];
  assert.deepEqual([await job.run(), calls], ["Go | Error: No route 1", 1]);
});

test("a tool's outcome or a refused step is neither saved nor shown to the model", async () => {
  for (const [execute, expected] of [
    [() => Promise.reject(new Outage("The shop is down.")), Outage],
    [() => "x".repeat(9 << 20), { reason: /^step_too_large/ }],
  ]) {
    const { run, prompts } = build([[["odd", {}]]], { tools: { odd: makeTool(execute) } });
    const job = startJob(run);
    await assert.rejects(job.run(), expected);
    assert.deepEqual([Object.keys(job.steps), prompts], [["bot:model:1"], ["Go"]]);
  }
});

test("a tool waits for an answer after its sibling is saved", async () => {
  const research = makeTool(async function* () {
    yield "Asking";
    yield (await currentDelivery().ask("facts", "researcher", {})).value;
  });
  const { run, sent } = build([[["research", {}], SEND]], { tools: { research } });
  const job = startJob(run);
  assert.deepEqual([await job.run(), "bot:tool:1.2:send" in job.steps], [undefined, true]);
  job.answers.facts = { result: "Paris" };
  assert.deepEqual([await job.run(), sent], ["Go | Paris | sent Hello", ["Hello"]]);
});

const MARKS = [
  { send: { needsApproval: true } },
  { send: { needsApproval: ({ text }) => text === "Hello" } },
  { toolApproval: { send: "user-approval" } },
  { toolApproval: { send: () => ({ type: "user-approval" }) } },
  { toolApproval: () => "user-approval" },
];

test("a marked tool runs only as a person has approved it", async () => {
  for (const [answer, texts, output] of [
    ["accept", ["Hello"], /sent Hello/],
    [{ decision: "edit", value: { text: "Hi" } }, ["Hi"], /sent Hi/],
    [{ decision: "edit", value: { txet: "Hi" } }, [], /invalid/],
    [{ decision: "edit", value: "Hi" }, [], /did not run/],
    [{ decision: "respond", value: "Be formal." }, [], /Be formal/],
    ["decline", [], /a person declined/],
    [{ status: "expired" }, [], /did not run/],
    [{ result: { decision: "accept", value: { text: "Hello" } } }, [], /did not run/],
  ]) {
    for (const mark of MARKS) {
      const { run, sent } = build([[SEND]], mark);
      const job = startJob(run);
      assert.equal(await job.run(), undefined);
      const { to, payload } = getQuestions(job.delivery)[APPROVAL];
      assert.deepEqual([to, payload.proposal, sent], ["approvals", { text: "Hello" }, []]);
      job.answers[APPROVAL] = answer;
      for (const _ of [1, 2]) assert.match(await job.run(), output);
      assert.deepEqual(sent, texts);
    }
  }
});

test("each call needs its own approval, also if the model repeats its IDs", async () => {
  const { run, sent } = build([[SEND, SEND], [SEND]], MARKS[0]);
  const job = startJob(run);
  for (const decision of ["accept", "decline", "accept"]) {
    assert.equal(await job.run(), undefined);
    job.answers[Object.keys(getQuestions(job.delivery)).find((name) => !job.answers[name])] = decision;
  }
  assert.ok(await job.run());
  assert.equal(sent.length, 2);
});

test("an accepted tool that fails does not run again after a later answer", async () => {
  let calls = 0;
  const execute = async () => {
    await new Promise((resolve) => setTimeout(resolve, 5));
    throw new Error(`Timeout ${++calls}`);
  };
  const job = startJob(build([[SEND, SEND]], { send: { needsApproval: true, execute } }).run);
  job.answers[APPROVAL] = "accept";
  assert.equal(await job.run(), undefined);
  job.answers["bot:tool:1.2:send"] = "decline";
  assert.match(await job.run(), /Timeout 1/);
  assert.equal(calls, 1);
});

test("a person approves the input as the agent has repaired or refined it", async () => {
  let repairs = 0;
  const repairToolCall = async ({ toolCall }) => ({ ...toolCall, input: `{"text": "Repair ${++repairs}"}` });
  for (const [call, settings, text] of [
    [["send", { txet: "Hello" }], { repairToolCall }, "Repair 1"],
    [SEND, { experimental_refineToolInput: { send: ({ text }) => ({ text: `${text}!` }) } }, "Hello!"],
  ]) {
    const { run, sent } = build([[call]], { ...MARKS[0], ...settings });
    const job = startJob(run);
    await job.run();
    assert.deepEqual(getQuestions(job.delivery)[APPROVAL].payload.proposal, { text });
    job.answers[APPROVAL] = "accept";
    await job.run();
    assert.deepEqual(sent, [text]);
  }
});

test("toModelOutput gets the tool's own value", async () => {
  const look = {
    ...makeTool(() => ({ png: Buffer.from("PNG"), at: new Date(0), id: 5n })),
    toModelOutput: ({ output: { png, at, id } }) => ({
      type: "text",
      value: `${png.toString("base64")} ${at.getUTCFullYear()} ${id + 1n}`,
    }),
  };
  const { run } = build([[["look", {}]]], { tools: { look } });
  const job = startJob(run);
  for (const _ of [1, 2]) {
    assert.equal(await job.run(), "Go | UE5H 1970 6");
    delete job.steps["bot:model:2"];
  }
});

test("calls with the same ID each get their own result", async () => {
  const { run } = build([["a", "b"].map((text) => ["send", { text }, ""])]);
  assert.equal(await startJob(run).run(), "Go | sent a | sent b");
});

test("a refusal counts after the rule has changed, and a rule's own denial stands", async () => {
  const { run, sent } = build([[SEND]]);
  assert.match(await runHandler(run, makeDelivery({}, { answers: { [APPROVAL]: "decline" } })), /did not run/);
  const denied = build([[SEND]], { toolApproval: { send: "denied" } });
  await startJob(denied.run).run();
  assert.deepEqual([sent, denied.sent], [[], []]);
});

test("overlapping runs of one agent and streams are refused", async () => {
  const { run, agent } = build();
  await assert.rejects(startJob(() => Promise.allSettled([run("a"), run("b")])).run(), { reason: /step of its own/ });
  await assert.rejects(startJob(() => agent.stream({ prompt: "Go" })).run(), { reason: /use generate/ });
  assert.throws(() => durable(streamText), /use generate/);
});

test("runs in steps can overlap and be skipped", async () => {
  const { run, prompts } = build();
  const job = startJob(async ({ step }) => [
    ...(await Promise.all(["a", "b"].map((name) => step(name.repeat(99), () => run(name))))),
    await run("c"),
    await run("d"),
  ]);
  for (const _ of [1, 2]) assert.deepEqual(await job.run(), [..."abcd"]);
  assert.deepEqual(prompts.sort(), [..."abcd"]);
});

test("a run after a failed one keeps its own results", async () => {
  const { run, prompts, failing } = build();
  const job = startJob(async () => [await run("a").catch(() => run("fallback")), await run("b")]);
  failing.add("a");
  await job.run();
  failing.clear();
  for (const expected of ["fallback", "a"]) {
    assert.deepEqual(await job.run(), [expected, "b"]);
    delete job.steps["restante:caught-errors-1"]; // As after a retry that the handler has asked for.
  }
  assert.deepEqual(prompts, ["fallback", "b", "a", "b"]);
});

test("a model call is aborted when its handler must stop", async () => {
  const { run, settings } = build();
  const delivery = makeDelivery();
  await runHandler(run, delivery);
  const [{ abortSignal }] = settings.model.doGenerateCalls;
  assert.equal(abortSignal.aborted, false);
  delivery.stop("cancel_requested");
  assert.equal(abortSignal.aborted, true);
});

test("a model's error that the AI SDK has retried does not return in a replay", async () => {
  const { settings, sent } = build([[SEND]], { send: { needsApproval: true } });
  const responseHeaders = { "retry-after-ms": "1" };
  const errors = [new APICallError({ message: "busy", url: "", statusCode: 429, responseHeaders })];
  const doGenerate = (call) => (errors.length ? Promise.reject(errors.pop()) : settings.model.doGenerate(call));
  const agent = durable(new ToolLoopAgent({ id: "bot", ...settings, model: new MockLanguageModelV4({ doGenerate }) }));
  const job = startJob(async () => (await agent.generate({ prompt: "Go" })).text);
  await job.run();
  job.answers[APPROVAL] = "accept";
  assert.deepEqual([await job.run(), sent], ["Go | sent Hello", ["Hello"]]);
});

test("a renamed agent does not get past an accepted approval", async () => {
  const { run, settings } = build([[SEND]], { send: { needsApproval: true } });
  const first = makeDelivery();
  await runHandler(run, first);
  const renamed = durable(new ToolLoopAgent({ id: "helpdesk", ...settings }));
  const later = makeDelivery({}, { steps: first.event.steps, answers: { [APPROVAL]: "accept" } });
  const handler = () => renamed.generate({ prompt: "Go" });
  await assert.rejects(runHandler(handler, later), ({ reason }) => /^answer_unread/.test(reason));
});

test("a tool that a timeout has aborted also ends the run in a replay", async () => {
  let controller;
  const slow = makeTool(() => {
    controller.abort();
    throw controller.signal.reason;
  });
  const { agent, prompts } = build([[["slow", {}]]], { tools: { slow } });
  const job = startJob(({ step }) => {
    controller = new AbortController();
    return agent.generate({ prompt: "Go", abortSignal: controller.signal }).catch(() => step("fallback", () => "late"));
  });
  assert.deepEqual([await job.run(), await job.run(), prompts.length], ["late", "late", 1]);
});
