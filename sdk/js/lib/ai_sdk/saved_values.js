/** Converts the AI SDK's responses, tool results and prompts to JSON, and back. */
import { base64, isObject } from "../encoding.js";

/** A text of this length is saved once, even if both a tool's output and the model's copy have it. */
const MIN_SHARED_LENGTH = 1000;
/** The number of bytes that `base64` can take at once. It is a multiple of three, so that the parts can be joined. */
const CHUNK_BYTES = 3 * 4096;
const PAIR_KEYS = ["output", "modelOutput", "modelParts"];
const PART_FIELDS = ["type", "text", "toolName", "input", "output", "data", "image", "mediaType"];
const STORED_CONVERSATION = /^(conversation|previous\w+Id)$/;

/** Return a value as JSON that a step can have. The AI SDK accepts a file's bytes as base64. */
export const toJson = (value) => JSON.parse(toText(value), replaceLoneSurrogates);

const toText = (value) => JSON.stringify(value, encodeItem) ?? "null";

/** A tool that shortens a text can split an emoji. */
const replaceLoneSurrogates = (_, item) =>
  typeof item === "string" ? item.replace(/\p{Surrogate}/gu, "\uFFFD") : item;

/**
 * A Buffer has already been converted by its `toJSON`, so this reads the original from its parent.
 * @this {Record<string, any>}
 */
function encodeItem(key, item) {
  const bytes = this[key] instanceof ArrayBuffer ? new Uint8Array(this[key]) : this[key];
  if (!(bytes instanceof Uint8Array)) return encodeBigInt(key, item);
  const encodeChunk = (_, index) => base64(bytes.subarray(index * CHUNK_BYTES, (index + 1) * CHUNK_BYTES));
  return Array.from({ length: Math.ceil(bytes.length / CHUNK_BYTES) }, encodeChunk).join("");
}

const encodeBigInt = (_, item) => (typeof item === "bigint" ? String(item) : item);

/** Return the parts of a saved response or tool result, in which the address of a file is a URL again. */
export const restoreUrls = (parts) =>
  parts.map((part) =>
    part.data?.type === "url" ? { ...part, data: { ...part.data, url: new URL(part.data.url) } } : part,
  );

/** Return what the model reads of the output of a tool without `toModelOutput`. */
export const toDefaultModelOutput = (output) =>
  typeof output === "string"
    ? { type: "text", value: output }
    : { type: "json", value: JSON.parse(JSON.stringify(output, encodeBigInt) ?? "null") };

/**
 * Return the JSON of a tool's output. If the model reads something else, return a pair of the `output` and the
 * `modelParts`. These make up a JSON text, in which a number stands for a long string of the output.
 */
export function packResult(output, modelOutput) {
  const [json, text] = [toJson(output), toText(modelOutput ?? toDefaultModelOutput(output))];
  if (!modelOutput && !isPair(json) && text === JSON.stringify(toDefaultModelOutput(json))) return json;
  /** @type {(string | number)[]} */
  let parts = [text];
  for (const [index, shared] of listLongTexts(json).entries()) {
    const replace = (part) => part.split(shared).flatMap((piece, position) => (position ? [index, piece] : [piece]));
    parts = parts.flatMap((part) => (typeof part === "string" ? replace(part) : [part]));
  }
  return { output: json, modelParts: parts };
}

/** Return the `output` that `packResult` has saved, and the `modelOutput` of a pair. Older pairs have it as JSON. */
export function unpackResult(saved) {
  if (!isPair(saved)) return { output: saved };
  const { output, modelParts } = saved;
  const shared = listLongTexts(output);
  const joined = modelParts?.map((part) => (typeof part === "number" ? shared[part] : part)).join("");
  const model = joined ? JSON.parse(joined) : saved.modelOutput;
  return { output, modelOutput: model.type === "content" ? { ...model, value: restoreUrls(model.value) } : model };
}

const isPair = (json) =>
  isObject(json) &&
  Boolean(json.modelOutput ?? json.modelParts) &&
  Object.keys(json).every((key) => PAIR_KEYS.includes(key));

/** Return the long strings in JSON as its text has them, longest first. */
function listLongTexts(json) {
  const list = (value) => (value !== null && typeof value === "object" ? Object.values(value).flatMap(list) : [value]);
  return list(json)
    .filter((value) => typeof value === "string" && value.length >= MIN_SHARED_LENGTH)
    .map((value) => JSON.stringify(value).slice(1, -1))
    .sort((a, b) => b.length - a.length || (a < b ? -1 : 1));
}

/** Return the IDs with which a call continues a conversation that the provider stores. */
export const listConversationIds = (providerOptions) =>
  Object.values(providerOptions ?? {})
    .flatMap((options) => Object.entries(options ?? {}))
    .flatMap(([key, id]) => (id && STORED_CONVERSATION.test(key) ? [id] : []));

/** Return a prompt or a history as JSON, without instructions and without what a replay could change. */
export function readHistory(messages) {
  const isSent = ({ type }) => !type.startsWith("tool-approval");
  const readPart = (part) => Object.fromEntries(PART_FIELDS.map((name) => [name, part[name]]));
  const readContent = (content) =>
    Array.isArray(content) ? content.filter(isSent).map(readPart) : [{ type: "text", text: content }];
  const history = messages.filter(({ role }) => role !== "system");
  return toJson(history.map(({ role, content }) => [role, readContent(content)]));
}
