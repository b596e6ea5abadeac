/** The entry point of restante-agent/types, which has no code. Use `import type`. */
export type { AsJson, AskResult, Decision, HandlerResult, StopReason, Summary } from "./agent.js";
export type { DeliveryReport, Frame, NotificationStream, Position, PublishResult, RetryPolicy } from "./client.js";
export type * from "./wire.js";
