/** Keeps an error that the SDK gives to a handler's promises from ending the process, if nothing awaits them yet. */

const ignored = new Set();

/** A listener replaces Node's default action, which is to throw the error. */
function onRejection(error) {
  if (!ignored.has(error) && process.listenerCount("unhandledRejection") === 1) throw error;
}

/** Ignore unhandled rejections with `error`, until the returned function is called. */
export function ignoreRejection(error) {
  if (!ignored.size) process.on("unhandledRejection", onRejection);
  ignored.add(error);
  return () => {
    ignored.delete(error);
    if (!ignored.size) process.off("unhandledRejection", onRejection);
  };
}
