/**
 * Name each class after its key. A minifier renames classes, but their names appear in logs and as failure codes.
 * @param {Record<string, unknown>} classes
 */
export function restoreNames(classes) {
  for (const [name, value] of Object.entries(classes)) {
    if (typeof value === "function") Object.defineProperty(value, "name", { value: name });
  }
}
