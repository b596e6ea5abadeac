import { ConfigurationError } from "./errors.js";

/** Everything that differs between browsers and Node. These are the browser's values, and node.js overrides them. */
export const platform = {
  crypto: globalThis.crypto,
  /** The User-Agent header. A page cannot set it. */
  userAgent: null,
  /** The default state store, as {open(location)}. Null selects IndexedDB. */
  stateBackend: null,
  /** Carries the current Delivery through a handler's calls. Browsers have no AsyncLocalStorage. */
  handlerContext: { run: (_delivery, callback) => callback(), getStore: () => undefined },
  environment: () => ({}),
  /** Return the fetch function for an origin. A browser applies its own proxy settings. */
  createFetch(_origin, { proxy, caFile }) {
    if (proxy || caFile) {
      throw new ConfigurationError("The proxy and caFile options need Node.js. Use this runtime's own settings instead.");
    }
    return (...args) => globalThis.fetch(...args);
  },
  /** Return whether the tabs of an origin can share one notification stream. */
  canShareStream: () => Boolean(globalThis.navigator?.locks && globalThis.BroadcastChannel),
  /** Turn off Node's warning about an AbortSignal with more than ten listeners. */
  allowManyListeners: () => {},
  /** Call a function on SIGTERM and SIGINT. Returns a function that removes the handlers. */
  onStopSignal: () => () => {},
};

/** The package version. A test checks that it equals the server's. */
export const version = "0.1.0";
