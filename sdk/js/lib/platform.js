import { ConfigurationError } from "./errors.js";

/**
 * @import { Call } from "./job/calls.js"
 * @import { Delivery } from "./job/delivery.js"
 */

/** Edge runtimes offer this class as a global or as a built-in module. Browsers do not have it. */
const AsyncLocalStorage =
  Reflect.get(globalThis, "AsyncLocalStorage") ??
  globalThis.process?.getBuiltinModule?.("node:async_hooks")?.AsyncLocalStorage;
const NO_CONTEXT = { run: (_delivery, callback) => callback(), getStore: () => undefined };

/** Everything that differs between runtimes. These values are for browsers and edge runtimes. node.js overrides them. */
export const platform = Object.seal({
  crypto: globalThis.crypto,
  /** The User-Agent header. A page cannot set it. */
  userAgent: null,
  /** Return the machine's host name. A browser has none. */
  hostName: () => "",
  /** Opens the default state store. Null selects IndexedDB. */
  openState: null,
  /**
   * Carries the current Delivery through a handler's calls.
   * @type {{run<Result>(delivery: Delivery, callback: () => Result): Result, getStore(): Delivery | undefined}}
   */
  handlerContext: AsyncLocalStorage ? new AsyncLocalStorage() : NO_CONTEXT,
  /**
   * Carries a step through the calls of its function, where the runtime can do that.
   * @type {{run<Result>(step: Call, callback: () => Result): Result, getStore(): Call | undefined} | null}
   */
  stepContext: AsyncLocalStorage ? new AsyncLocalStorage() : null,
  environment: () => globalThis.process?.env ?? {},
  /** Return the fetch function for an origin. A browser applies its own proxy settings. */
  createFetch(_origin, { proxy = null, caFile = null }) {
    if (proxy || caFile) {
      throw new ConfigurationError(
        "The proxy and caFile options need Node.js. Use this runtime's own settings instead.",
      );
    }
    return (url, init) => globalThis.fetch(url, init);
  },
  /** Return whether the tabs of an origin can share one notification stream. */
  canShareStream: () => Boolean(globalThis.navigator?.locks && globalThis.BroadcastChannel),
  /** Cloudflare Workers never settles a promise after the request that created it has ended. */
  canSharePromises: globalThis.navigator?.userAgent !== "Cloudflare-Workers",
  /** Turn off Node's warning about an AbortSignal with more than ten listeners. */
  allowManyListeners: (_signal) => {},
  /** Keep an unhandled rejection with this error from ending the process. Returns the function that undoes that. */
  ignoreRejection: (_error) => () => {},
  /** Call a function on SIGTERM and SIGINT. Returns the function to call when the worker has stopped. */
  onStopSignal: (_stop) => () => {},
});

/** The package version. A test checks that it equals the server's. */
export const version = "0.1.0";
