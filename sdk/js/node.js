/** The package's entry point for Node. It adds file storage, proxy support, signal handling and handler context. */
import { AsyncLocalStorage } from "node:async_hooks";
import { webcrypto } from "node:crypto";
import { setMaxListeners } from "node:events";
import { hostname } from "node:os";

import { createFetch } from "./lib/node_fetch.js";
import { ignoreRejection } from "./lib/node_rejections.js";
import { onStopSignal } from "./lib/node_signals.js";
import { openFileState } from "./lib/node_state.js";
import { platform, version } from "./lib/platform.js";

Object.assign(platform, {
  crypto: globalThis.crypto ?? webcrypto, // Node 18 has no global crypto.
  userAgent: `restante-agent/${version} node/${process.versions.node}`,
  hostName: hostname,
  openState: openFileState,
  handlerContext: new AsyncLocalStorage(),
  stepContext: new AsyncLocalStorage(),
  createFetch,
  canShareStream: () => false,
  allowManyListeners: (signal) => setMaxListeners(0, signal),
  onStopSignal,
  ignoreRejection,
});

export * from "./index.js";
