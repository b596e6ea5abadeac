/** The package's entry point for Node. It adds file storage, proxy support, signal handling and handler context. */
import { AsyncLocalStorage } from "node:async_hooks";
import { webcrypto } from "node:crypto";
import { setMaxListeners } from "node:events";

import { createFetch } from "./lib/node_fetch.js";
import { FileState } from "./lib/node_state.js";
import { platform, version } from "./lib/platform.js";

const STOP_SIGNALS = ["SIGTERM", "SIGINT"];

Object.assign(platform, {
  crypto: globalThis.crypto ?? webcrypto, // Node 18 has no global crypto.
  userAgent: `restante-agent/${version} node/${process.versions.node}`,
  stateBackend: FileState,
  handlerContext: new AsyncLocalStorage(),
  environment: () => process.env,
  createFetch,
  canShareStream: () => false,
  allowManyListeners: (signal) => setMaxListeners(0, signal),
  onStopSignal(stop) {
    for (const signal of STOP_SIGNALS) process.on(signal, stop);
    return () => STOP_SIGNALS.forEach((signal) => process.off(signal, stop));
  },
});

export * from "./index.js";
