/** With any replays, an agent of Vercel's AI SDK does the same as outside a handler, or is refused. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { createOpenAI } from "@ai-sdk/openai";
import { APICallError, generateText, jsonSchema, Output, ToolLoopAgent, tool } from "ai";
import { MockLanguageModelV4 } from "ai/test";
import { Reject } from "restante-agent";
import { durable } from "restante-agent/ai-sdk";
import { getQuestions, makeDelivery, runHandler } from "restante-agent/testing";
import { z } from "zod";

import { APPROVAL, build, makeTool, SEND, startJob } from "./ai_sdk_agents.mjs";

const MARKED = { needsApproval: true };
const LABEL = Output.object({ schema: z.object({ label: z.string() }) });
const [BAD, GOOD] = ["Here is the label: spam", '{"label": "spam"}'];
const BAD_OUTPUT = { name: "AI_NoObjectGeneratedError" };

const refusal = (pattern) => ({ reason: new RegExp(`^not_durable: .*${pattern.source}`) });
const listResponses = (job) => Object.keys(job.steps).filter((name) => /model:\d+$/.test(name));

/** Return a model that changes the responses of another. */
const changeResponses = (model, change) =>
  new MockLanguageModelV4({ doGenerate: async (request) => change(await model.doGenerate(request)) });

/** Check that a model gets the same requests outside a handler, and in one that replays a call of this tool. */
async function assertSameRequests(odd, settings = {}) {
  const turns = [[["odd", {}]], [SEND]];
  const plain = build(turns, { tools: { odd }, ...settings });
  await plain.run();
  const { run, requests } = build(turns, { tools: { odd }, send: MARKED, ...settings });
  const job = startJob(run);
  await job.run();
  job.answers["bot:tool:2.1:send"] = "accept";
  await job.run();
  assert.deepEqual(requests, plain.requests);
}

test("an agent without a name is refused where it is created", () => {
  assert.throws(() => durable(new ToolLoopAgent(build().settings)), /needs a name/);
  assert.throws(() => durable(generateText), /needs a name/);
});

test("a new agent in front of a waiting one repeats nothing", async () => {
  const support = build([[SEND], [["refund", {}]]], { tools: { refund: { ...makeTool(() => "paid"), ...MARKED } } });
  const triage = durable(new ToolLoopAgent({ id: "triage", ...build().settings }));
  let isReleased = false;
  const job = startJob(async () => {
    if (isReleased) await triage.generate({ prompt: "Which team?" });
    return support.run();
  });
  await job.run();
  [isReleased, job.answers["bot:tool:2.1:refund"]] = [true, "accept"];
  assert.deepEqual([await job.run(), support.sent], ["Go | sent Hello | paid", ["Hello"]]);
});

test("a renamed agent repeats no tool, but a parallel agent can share it", async () => {
  const { settings, sent } = build([[SEND]]);
  const run = (name) => durable(generateText, { name })({ ...settings, prompt: "Go" });
  let handle = () => run("support");
  const job = startJob((delivery) => handle(delivery));
  await job.run();
  handle = ({ handlerRun }) => {
    handlerRun.store.getGraceSeconds = () => 0;
    return run("helpdesk");
  };
  await assert.rejects(job.run(), refusal(/could repeat the tool "send", which the agent "support"/));
  assert.equal(sent.length, 1);
  handle = () => Promise.all([run("helpdesk"), new Promise(setImmediate).then(() => run("support"))]);
  await job.run();
  assert.equal(sent.length, 2);
});

test("no item of a changed list gets the response to another", async () => {
  for (const [part, toCall] of [
    [/prompt/, (name) => ({ prompt: name })],
    [/context/, (name) => ({ prompt: "Go", runtimeContext: { name } })],
    [/context/, (name) => ({ prompt: "Go", toolsContext: { send: { name } } })],
    [/system prompt/, (name) => ({ prompt: "Go", instructions: `Write to ${name}.` })],
    [/prompt/, (name) => ({ prompt: "Go", providerOptions: { openai: { conversation: name } } })],
  ]) {
    const [generate, names] = [durable(generateText, { name: "w".repeat(99) }), ["Ann", "Bob"]];
    const job = startJob(async () => {
      for (const name of names) await generate({ ...build().settings, ...toCall(name) });
    });
    for (const _ of [1, 2]) await job.run();
    names.shift();
    await assert.rejects(job.run(), refusal(new RegExp(`another ${part.source}.*in a step`)));
  }
});

test("a replay can have other instructions, another context and the history of an earlier run", async () => {
  const { settings, prompts } = build([[SEND]], { toolApproval: { send: "approved" } });
  const generate = (call) =>
    durable(generateText, { name: "bot" })({
      ...settings,
      instructions: `It is ${Math.random()}.`,
      runtimeContext: { requestId: Math.random() },
      ...call,
    });
  const job = startJob(async () => {
    const { responseMessages } = await generate({ prompt: "Go" });
    const [first, last] = ["Go", "More"].map((content) => ({ role: "user", content }));
    return (await generate({ messages: [first, ...responseMessages, last] })).text;
  });
  assert.deepEqual([await job.run(), await job.run(), prompts.length], ["Go | sent Hello", "Go | sent Hello", 3]);
});

test("a hook that gives a replay other messages is refused", async () => {
  const prepareStep = () => ({ messages: [{ role: "user", content: `Summary ${Math.random()}` }] });
  const job = startJob(build([], { prepareStep }).run);
  await job.run();
  await assert.rejects(job.run(), refusal(/another prompt/));
});

test("a copy of an event, or an older step, can have another prompt", async () => {
  const { run } = build();
  const job = startJob(() => run("Old"));
  await job.run();
  const { result, input } = job.steps["bot:model:1"];
  const replay = (saved, fromStep) => {
    const [steps, log] = [{ "bot:model:1": saved }, [{ kind: "step", name: "reply" }]];
    const past = { format: "restante-event-1", event_id: "evt_1", payload: {}, steps, answers: {}, step_log: log };
    return runHandler(() => run("New"), makeDelivery(past, { fromStep }));
  };
  const own = { result, input: { ...input, event: "evt_1" } };
  await assert.rejects(replay(own), refusal(/another prompt/));
  assert.equal(await replay(own, "reply"), "Old");
  assert.equal(await replay({ result, input: { ...input, event: "evt_0" } }), "Old");
  assert.equal(await replay({ result }), "Old");
});

class Case {
  account = "default";
  notes = [];
  seen = new Map();
  limits = { daily: 5 };
}

test("a tool that changes the context is refused, and a redrive neither repeats it nor goes on", async () => {
  for (const [field, change] of [
    ["account", (context) => (context.account = "A-17")],
    ["notes", (context) => context.notes.push("Call back.")],
    ["seen.order", (context) => context.seen.set("order", 7)],
    ["limits.daily", (context) => delete context.limits.daily],
    ["added", (context) => (context.added = true)],
    ["account", (context) => (context.account = "A-17") && Promise.reject(new Error("Too late."))],
  ]) {
    let calls = 0;
    const choose = makeTool((_, { context }) => ++calls && change(context));
    const { agent, prompts } = build([[["choose", {}]]], { tools: { choose } });
    const job = startJob(() => agent.generate({ prompt: "Go", toolsContext: { choose: new Case() } }).catch(() => {}));
    const expected = refusal(new RegExp(`"toolsContext.choose.${field}", while these tools ran: choose\\.`));
    for (const _ of [1, 2]) await assert.rejects(job.run(), expected);
    assert.deepEqual([calls, prompts.length], [1, 1]);
  }
});

test("the refusal of a change names parallel tools, and ends with the rewrite", async () => {
  const sibling = Promise.withResolvers();
  let [field, runtimeContext] = ["count", null];
  const count = makeTool(() => sibling.promise.then(() => (runtimeContext[field] += 1)));
  const { agent } = build([[["count", {}], SEND]], { tools: { count }, send: { execute: () => sibling.resolve() } });
  const job = startJob(async () => {
    runtimeContext = { table: Array.from({ length: 20_000 }, () => 0), stats: {}, [field]: 0 };
    return (await agent.generate({ prompt: "Go", runtimeContext })).text;
  });
  await assert.rejects(job.run(), refusal(/"runtimeContext.count", while these tools ran: count, send\./));
  field = "_count";
  assert.equal(await job.run(), "Go | 1 | ");
});

test("a context can have clients, caches and cycles", async () => {
  class Pool {
    queries = 0;
    end() {}
  }
  const context = { pool: new Pool(), _cache: new Map(), at: new Date(), nothing: NaN };
  context.self = context;
  const use = makeTool(() => context._cache.set(context.pool.queries++, "row").size);
  const { run } = build([[["use", {}]]], {
    tools: { use },
    runtimeContext: context.pool,
    toolsContext: { use: context },
  });
  assert.equal(await startJob(run).run(), "Go | 1");
});

test("a retry gets past a bad response, and repeats no tool", async () => {
  for (const inStep of [false, true]) {
    const { run, texts, sent, prompts } = build([[SEND], [["unknown", {}]]], { output: LABEL });
    texts.push(BAD, GOOD);
    const job = startJob(({ step }) => (inStep ? step("sort", run) : run()));
    await assert.rejects(job.run(), BAD_OUTPUT);
    assert.deepEqual([listResponses(job).length, job.delivery.run.turns], [1, 3]);
    assert.deepEqual([await job.run(), sent, prompts.length, listResponses(job).length], [GOOD, ["Hello"], 5, 3]);
  }
});

test("a retry gets past a response without an output, also after a retried model error", async () => {
  const { settings, texts } = build([], { output: LABEL });
  texts.push("", GOOD);
  const responseHeaders = { "retry-after-ms": "1" };
  const errors = [new APICallError({ message: "busy", url: "", statusCode: 429, responseHeaders })];
  const doGenerate = async (request) => {
    if (errors.length) throw errors.pop();
    const response = await settings.model.doGenerate(request);
    return response.content[0].text ? response : { ...response, finishReason: { unified: "length" } };
  };
  const { agent } = build([], { output: LABEL, model: new MockLanguageModelV4({ doGenerate }) });
  const job = startJob(async () => (await agent.generate({ prompt: "Go" })).output);
  await assert.rejects(job.run(), { name: "AI_NoOutputGeneratedError" });
  assert.deepEqual(await job.run(), { label: "spam" });
});

test("a bad response is final once a step or a question has followed it", async () => {
  for (const follow of [({ step }) => step("fallback", () => 1), ({ ask }) => ask("label", "approvals", {})]) {
    const { run, texts, prompts } = build([], { output: LABEL });
    texts.push(BAD, GOOD);
    const job = startJob((delivery) =>
      run().catch(async () => {
        await follow(delivery);
        throw new Reject("Sorted by hand.");
      }),
    );
    await job.run().catch(() => {});
    job.answers.label = "accept";
    await assert.rejects(job.run(), { reason: "Sorted by hand." });
    assert.equal(prompts.length, 1);
  }
});

test("a parallel run neither makes a bad response final nor loses its own", async () => {
  const [bad, good, failed] = [build([], { output: LABEL }), build([[SEND]]), Promise.withResolvers()];
  bad.texts.push(BAD, GOOD);
  const model = changeResponses(good.settings.model, (response) => failed.promise.then(() => response));
  const other = durable(new ToolLoopAgent({ id: "other", ...good.settings, model }));
  const job = startJob(async () => {
    const [first] = await Promise.allSettled([bad.run().finally(failed.resolve), other.generate({ prompt: "Go" })]);
    return first.value ?? Promise.reject(first.reason);
  });
  await assert.rejects(job.run(), BAD_OUTPUT);
  assert.deepEqual([await job.run(), good.prompts.length, good.sent], [GOOD, 2, ["Hello"]]);
});

test("a response is saved before its tool starts, and when its handler stops", async () => {
  const peek = makeTool(() => listResponses(job).length);
  const { settings } = build([[["peek", {}]], [["unknown", {}]]], { tools: { peek } });
  const model = changeResponses(settings.model, (response) => {
    if (response.content[0].toolName === "unknown") job.delivery.stop("shutdown");
    return response;
  });
  const { run } = build([], { tools: { peek }, model });
  const job = startJob((delivery) => {
    job.steps = delivery.event.steps;
    return run();
  });
  await assert.rejects(job.run(), { name: "Stopped" });
  assert.deepEqual([job.steps["bot:tool:1.1:peek"].result, listResponses(job).length], [1, 2]);
});

test("a function describes an approval once, and can change while the job waits", async () => {
  let calls = 0;
  const approvals = async (name, { text }, { runtimeContext }) => ({
    to: "billing",
    text: `${name} ${text} to ${runtimeContext.customer}? ${++calls}`,
    expiresAt: new Date(2e12),
  });
  const question = { to: "billing", payload: { text: "send Hello to Ann? 1", proposal: { text: "Hello" } } };
  const buildWith = (approvals) => build([[SEND]], { send: MARKED, runtimeContext: { customer: "Ann" }, approvals });
  for (const [before, after] of [
    [approvals, approvals],
    [approvals, "other"],
    ["billing", approvals],
  ]) {
    let agent = buildWith(before);
    const job = startJob(() => agent.run());
    calls = 0;
    for (const _ of [1, 2]) await job.run();
    const { to, payload } = getQuestions(job.delivery)[APPROVAL];
    if (before === approvals) assert.deepEqual({ to, payload }, question);
    [agent, job.answers[APPROVAL]] = [buildWith(after), { decision: "accept", to, question: payload }];
    assert.deepEqual([await job.run(), calls], ["Go | sent Hello", before === approvals ? 1 : 0]);
  }
});

test("an error of the approvals function fails the attempt, and the tool does not run", async () => {
  for (const [first, expected] of [
    [() => Promise.reject(new RangeError("No customer.")), RangeError],
    [() => ({ proposal: {} }), /cannot set "proposal"/],
    [() => ({ choices: ["Yes"] }), /cannot set "choices"/],
    [() => ({ text: "" }), /non-empty string/],
    [() => "billing", /type string/],
  ]) {
    const functions = [first, () => ({})];
    const { run, sent, prompts } = build([[SEND]], { send: MARKED, approvals: () => functions.shift()() });
    const job = startJob(run);
    await assert.rejects(job.run(), expected);
    assert.deepEqual([getQuestions(job.delivery), sent, prompts.length], [{}, [], 1]);
    await job.run();
    assert.equal(getQuestions(job.delivery)[APPROVAL].to, "approvals");
  }
});

test("an error of the approvals function does not reach the model of an outer agent", async () => {
  const functions = [() => Promise.reject(new RangeError("No customer.")), () => ({})];
  const inner = build([[SEND]], { send: MARKED, approvals: () => functions.shift()() });
  const { run, prompts } = build([[["delegate", {}]]], { tools: { delegate: makeTool(inner.run) } });
  const job = startJob(run);
  await assert.rejects(job.run(), RangeError);
  await job.run();
  assert.deepEqual([prompts.length, Object.keys(getQuestions(job.delivery)).length], [1, 1]);
});

test("a rule that decides otherwise in a replay changes no call that the model has seen", async () => {
  for (const [first, later] of [
    [undefined, "user-approval"],
    [undefined, "denied"],
    [{ type: "denied", reason: "Too many." }, undefined],
  ]) {
    let status = first;
    const { run, sent, requests } = build([[SEND]], { toolApproval: () => status });
    const job = startJob(run);
    await job.run();
    status = later;
    delete job.steps["bot:model:2"];
    await job.run();
    assert.deepEqual([requests[2], sent.length], [requests[1], first ? 0 : 1]);
  }
});

test("a call that was invalid does not run after the model has moved on", async () => {
  let agent = build([[SEND]], { send: { inputSchema: z.object({ text: z.number() }) } });
  const job = startJob(() => agent.run());
  await job.run();
  agent = build([[SEND]]);
  await assert.rejects(job.run(), refusal(/would run now/));
  assert.deepEqual(agent.sent, []);
});

test("a tool's error stays final if a replay fails before the response to it", async () => {
  let [calls, isDown] = [0, false];
  const flaky = makeTool(() => Promise.reject(new Error(`No route ${++calls}`)));
  const prepareStep = ({ stepNumber }) => (isDown && stepNumber ? Promise.reject(new RangeError("Down.")) : {});
  const job = startJob(build([[["flaky", {}]]], { tools: { flaky }, prepareStep }).run);
  await job.run();
  isDown = true;
  await assert.rejects(job.run(), RangeError);
  isDown = false;
  assert.equal(await job.run(), "Go | Error: No route 1");
});

test("a question is asked although a limit holds back other runs", async () => {
  const { run } = build([[SEND]], { send: MARKED });
  const job = startJob(({ step, handlerRun }) => {
    handlerRun.store.getGraceSeconds = () => 0;
    let queue = Promise.resolve();
    const limit = (work) => (queue = queue.then(work, work));
    return Promise.all(["a", "b"].map((name) => step(name, () => limit(() => run(name)))));
  });
  assert.deepEqual([await job.run(), Object.keys(getQuestions(job.delivery))], [undefined, [`a/${APPROVAL}`]]);
});

test("an approval that nobody could be asked for is refused", async () => {
  const inputSchema = jsonSchema({ type: "object" });
  for (const settings of [
    { tools: { pay: tool({ inputSchema, ...MARKED }) } },
    { tools: { pay: tool({ inputSchema }) }, toolApproval: { pay: "user-approval" } },
  ]) {
    const { run, sent } = build([[SEND, ["pay", {}]]], settings);
    await assert.rejects(startJob(run).run(), refusal(/"pay" needs approval/));
    assert.deepEqual(sent, []);
  }
  const content = [
    { type: "tool-call", toolCallId: "1", toolName: "mcp.pay", input: "{}", providerExecuted: true, dynamic: true },
    { type: "tool-approval-request", approvalId: "2", toolCallId: "1" },
  ];
  const model = changeResponses(build().settings.model, (response) => ({ ...response, content }));
  const job = startJob(build([], { model }).run);
  await assert.rejects(job.run(), refusal(/The provider asks/));
  assert.deepEqual(job.steps, {});
});

test("features that a replay cannot repeat are refused before the first call", async () => {
  const caller = { value: { type: "local", bind: () => makeTool(() => "ran") } };
  const code = Object.defineProperty(
    makeTool(() => "unbound"),
    "experimental_toolCaller",
    caller,
  );
  const wait = { ...makeTool(undefined), [Symbol.for("vercel.ai.tool.asyncToolExecution")]: {} };
  for (const [call, expected] of [
    [{ tools: { code } }, /calls other tools from code/],
    [{ tools: { wait } }, /in the background/],
    [{ experimental_sandbox: {} }, /sandbox/],
    [{ experimental_steering: {} }, /steering/],
  ]) {
    const { agent, prompts } = build();
    await assert.rejects(startJob(() => agent.generate({ prompt: "Go", ...call })).run(), refusal(expected));
    assert.deepEqual(prompts, []);
  }
  const other = durable(async () => ({ object: {} }), { name: "bot" });
  await assert.rejects(startJob(() => other({})).run(), refusal(/No call was saved/));
});

test("the model reads the same error as outside a handler", async () => {
  class Custom extends Error {
    toString = () => "Try another account.";
  }
  const long = `${"x".repeat(30_000)}\ud83d`;
  for (const error of [
    { code: 7, at: new Date(0), token: "next" },
    new Error(long),
    long,
    new Custom(),
    [long],
    null,
  ]) {
    await assertSameRequests(makeTool(() => Promise.reject(error)));
  }
});

test("the model reads the same result as outside a handler", async () => {
  for (const result of [
    { id: 2 ** 62 },
    "😀".slice(0, 1),
    new Date(0),
    Buffer.from("a"),
    undefined,
    { output: 1, modelOutput: 2 },
  ]) {
    await assertSameRequests(makeTool(() => result));
  }
});

test("a tool's own timeout goes to the model", async () => {
  const slow = makeTool((_, { abortSignal }) => {
    const keepAlive = setTimeout(() => {}, 60_000); // The timer of a timeout does not keep the process running.
    return new Promise((_, reject) => abortSignal.addEventListener("abort", () => reject(abortSignal.reason))).finally(
      () => clearTimeout(keepAlive),
    );
  });
  await assertSameRequests(slow, { timeout: { tools: { oddMs: 1 } } });
});

test("a timeout between two calls also ends a replay", async () => {
  let controller;
  const { agent, prompts } = build([[SEND]], { send: { execute: () => controller.abort() } });
  const job = startJob(({ step }) => {
    controller = new AbortController();
    return agent.generate({ prompt: "Go", abortSignal: controller.signal }).catch(() => step("fallback", () => "late"));
  });
  assert.deepEqual([await job.run(), await job.run(), prompts.length], ["late", "late", 1]);
});

test("an error of toModelOutput ends the run, and does not repeat the tool", async () => {
  const { run, sent } = build([[SEND]], { send: { toModelOutput: () => Promise.reject(new RangeError("No image.")) } });
  const job = startJob(run);
  for (const _ of [1, 2]) await assert.rejects(job.run(), RangeError);
  assert.deepEqual(sent, ["Hello"]);
});

test("an image is saved once, with its bytes", async () => {
  const image = Uint8Array.from({ length: 1_000_000 }, (_, index) => index % 251);
  const text = Buffer.from(image).toString("base64");
  const toModelOutput = ({ output }) => ({
    type: "content",
    value: [{ type: "file", mediaType: "image/png", data: { type: "data", data: output.png } }],
  });
  const outputs = [text, text, image, image.buffer, Buffer.from(image)];
  const look = { ...makeTool(() => ({ png: outputs.pop() })), toModelOutput };
  const { run, requests } = build([outputs.map(() => ["look", {}])], { tools: { look } });
  await startJob(run).run();
  const sent = requests[1].at(-1).content.map(({ output }) => output.value[0].data.data === text);
  assert.deepEqual(sent, [true, true, true, true, true]);
});

test("an older step with the model's copy of a result still counts", async () => {
  const { run, sent } = build([[SEND]]);
  const job = startJob(run);
  await job.run();
  job.steps["bot:tool:1.1:send"] = { result: { output: 1, modelOutput: { type: "text", value: "older" } } };
  delete job.steps["bot:model:2"];
  assert.deepEqual([await job.run(), sent.length], ["Go | older", 1]);
});

test("a file's URL stays a URL", async () => {
  const data = { type: "url", url: new URL("https://example.com/a.png") };
  const toModelOutput = () => ({ type: "content", value: [{ type: "file", mediaType: "image/png", data }] });
  const experimental_download = async (files) => files.map(({ url }) => assert.ok(url instanceof URL) ?? null);
  await assertSameRequests({ ...makeTool(() => "found"), toModelOutput }, { experimental_download });
});

const EDIT = { decision: "edit", value: { text: "Only 73" } };

test("a run's history has the edited arguments", async () => {
  const { agent, requests } = build([[SEND]], { send: MARKED });
  const job = startJob(() => agent.generate({ prompt: "Go" }).then(({ responseMessages }) => responseMessages));
  job.answers[APPROVAL] = EDIT;
  assert.deepEqual([(await job.run())[0].content[0].input, requests[1][1].content[0].input], [EDIT.value, EDIT.value]);
});

test("the model learns of an edit if OpenAI stores the conversation", async () => {
  for (const execute of [() => "Done.", () => ({ done: true }), () => Promise.reject(new Error("Timeout"))]) {
    const bodies = [];
    const call = { type: "function_call", id: "fc_1", call_id: "1", name: "send", arguments: '{"text": "500"}' };
    const fetch = async (_, { body }) =>
      Response.json({
        id: "resp_1",
        output: bodies.push(body) > 1 ? [] : [call],
        usage: { input_tokens: 1, output_tokens: 1 },
      });
    const model = createOpenAI({ apiKey: "unused", fetch })("scripted");
    const providerOptions = { openai: { conversation: "conv_1" } };
    const job = startJob(build([], { model, providerOptions, send: { ...MARKED, execute } }).run);
    job.answers[APPROVAL] = EDIT;
    await job.run();
    assert.match(bodies[1], /Only 73.*(Done|done|Timeout)/);
  }
});
