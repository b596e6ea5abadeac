/** The entry point of restante-agent/ai-sdk, for Vercel's AI SDK. ai_sdk.d.ts documents it. */
import { refuse, startRun } from "./lib/agent_runs.js";
import { Adapter } from "./lib/ai_sdk/adapter.js";
import { NO_STREAMS } from "./lib/ai_sdk/unsupported.js";
import { DEFAULT_INBOX } from "./lib/approvals.js";
import { ConfigurationError } from "./lib/errors.js";
import { checkNames } from "./lib/options.js";
import { platform } from "./lib/platform.js";

export function durable(target, options = {}) {
  if (!platform.stepContext) throw new ConfigurationError("durable() needs a runtime with AsyncLocalStorage.");
  if (typeof target !== "function" && !target?.settings) {
    throw new ConfigurationError("Pass a ToolLoopAgent or the function generateText to durable().");
  }
  if (target.name === "streamText") throw new ConfigurationError(NO_STREAMS);
  const { name = target.id, approvals = DEFAULT_INBOX } = checkNames("durable()", ["name", "approvals"], options);
  if (typeof name !== "string" || !name) {
    throw new ConfigurationError(
      'A durable agent needs a name, under which its calls are saved. Give the agent an id, or pass { name: "support" } ' +
        "to durable(). Use a different name for each agent, and keep it while its jobs wait.",
    );
  }
  if (!["string", "function"].includes(typeof approvals)) {
    throw new ConfigurationError("approvals must be the name of a question inbox, or a function.");
  }
  const wrap = (plain, adapted) => (call) => {
    const delivery = platform.handlerContext.getStore();
    if (!delivery) return plain(call);
    return startRun(delivery, { name, approvals }, (run) => {
      const adapter = new Adapter(run, call?.options);
      return adapter.watch(() => adapted(call, adapter));
    });
  };
  if (typeof target === "function") return wrap(target, (call, adapter) => target(adapter.wrapSettings(call)));

  const { settings, constructor: Agent } = target;
  const generate = (call, adapter) => {
    const prepareCall = async (given) => {
      const prepared = (await settings.prepareCall?.(given)) ?? given;
      const { experimental_steering, experimental_sandbox } = call; // The agent adds these after prepareCall.
      return adapter.wrapSettings({ ...prepared, experimental_steering, experimental_sandbox });
    };
    return new Agent({ ...settings, prepareCall }).generate(call);
  };
  return Object.assign(new Agent(settings), {
    generate: wrap((call) => target.generate(call), generate),
    stream(call) {
      const delivery = platform.handlerContext.getStore();
      return delivery ? Promise.reject(refuse(delivery, NO_STREAMS)) : target.stream(call);
    },
  });
}
