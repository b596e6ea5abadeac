/**
 * Stopping workers on SIGTERM and SIGINT, without keeping their process alive.
 *
 * A listener replaces Node's default action, which is to end the process. So unless the application has a listener of
 * its own, this module only postpones that action: it raises the signal again after the last worker has stopped.
 */

/** @type {NodeJS.Signals[]} */
const STOP_SIGNALS = ["SIGTERM", "SIGINT"];
/** How long the code after `await agent.run()` may take. A process that has nothing else to do ends before that. */
const CLEANUP_MS = 3000;
/** A bundler can put several copies of this module into one process. They share the listener. */
const SHARED_KEY = Symbol.for("restante-agent.stop-signals");

class StopSignals {
  #stopFunctions = new Set();
  #postponedSignal = null;

  add(stop) {
    if (!this.#stopFunctions.size) {
      // This listener runs first, because Node removes a `once` listener of the application when it calls it.
      for (const signal of STOP_SIGNALS) process.prependListener(signal, this.#onSignal);
    }
    this.#stopFunctions.add(stop);
  }

  remove(stop) {
    this.#stopFunctions.delete(stop);
    if (this.#stopFunctions.size) return;
    this.#stopListening();
    if (this.#postponedSignal) setTimeout(() => this.#raiseAgain(), CLEANUP_MS).unref();
  }

  #onSignal = (signal) => {
    if (process.listenerCount(signal) <= 1 + countExitObservers()) this.#postponedSignal = signal;
    for (const stop of this.#stopFunctions) stop();
  };

  #raiseAgain() {
    this.#stopListening(); // The application may have started another worker.
    process.kill(process.pid, this.#postponedSignal);
  }

  #stopListening() {
    for (const signal of STOP_SIGNALS) process.off(signal, this.#onSignal);
  }
}

/**
 * Return the number of listeners from versions 3 and 4 of signal-exit, which many libraries load. They leave the exit
 * to any other listener, so they are not the application's own.
 */
function countExitObservers() {
  const emitters = [
    Reflect.get(process, "__signal_exit_emitter__"),
    Reflect.get(globalThis, Symbol.for("signal-exit emitter")),
  ];
  return emitters.reduce((sum, emitter) => sum + (emitter?.count ?? 0), 0);
}

/** Call `stop` on each SIGTERM and SIGINT. Returns the function to call when the worker has stopped. */
export function onStopSignal(stop) {
  /** @type {NodeJS.Process & {[SHARED_KEY]?: StopSignals}} */
  const shared = process;
  shared[SHARED_KEY] ??= new StopSignals();
  shared[SHARED_KEY].add(stop);
  return () => shared[SHARED_KEY].remove(stop);
}
