// Shorten an error message without losing the exception, wherever a stack trace has it.

export const TRUNCATED = "[truncated]";

const COLOR = new RegExp(`${String.fromCharCode(27)}\\[[0-9;]{0,40}m`, "g");
// Python prints the exception after its last frame. Node.js, Java, Go and Rust print it first.
// With the m flag, ^ would also match after a carriage return, and the search could take quadratic time.
const PYTHON_FRAME = /(?<![^\n]) {2}File "[^\n]*\n(?: {4}[^\n]*\n)*(?=\S)/g;
const EXCEPTION =
  /^(?:panic: |fatal error: |thread '.*' .{0,30}panicked at |Exception in thread | {4,40}\| (?![\w.]*Group:)[\w.]+: |[\w.$]{0,200}(?:Error|Exception)(?: \[\w+\])?(?::|$))/m;

/** Fit a message into `limit` characters. Keep its start, the lines around its exception and its end. */
export function shortenError(message, limit) {
  const text = message.length > limit ? message.replaceAll(COLOR, "") : message;
  if (text.length <= limit) return text;
  const share = Math.floor(limit / 5);
  const at = findException(text);
  const gap = text.includes("\n") ? `\n${TRUNCATED}\n` : TRUNCATED;
  const before =
    at <= 2 * share ? text.slice(0, at) : firstLines(text, share) + gap + lastLines(text.slice(0, at), share);
  if (before.length + text.length - at <= limit) return before + text.slice(at);
  const kept = before + firstLines(text.slice(at), 2 * share) + gap;
  return kept + lastLines(text, limit - kept.length);
}

function findException(text) {
  const frame = [...text.matchAll(PYTHON_FRAME)].at(-1);
  return frame ? frame.index + frame[0].length : Math.max(0, text.search(EXCEPTION));
}

function firstLines(text, limit) {
  const end = text.lastIndexOf("\n", limit - 1);
  return text.slice(0, end > 0 ? end : limit);
}

function lastLines(text, limit) {
  const tail = text.slice(-limit);
  return tail.slice(tail.indexOf("\n") + 1) || tail;
}
