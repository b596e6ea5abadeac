/** Escaping text that a sender chose. */

/** Escape the control and invisible characters that could alter a terminal. Line feeds and tabs stay. */
export const escapeControls = (text) => text.replace(/(?![\n\t])[\p{C}\p{Zl}\p{Zp}]/gu, escapeAll);

export const escapeAll = (text) =>
  text.replace(/./gs, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** Return a text in quotation marks, for a message. */
export const quote = (text) => escapeControls(JSON.stringify(text));
