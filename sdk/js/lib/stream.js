/** A stream of server-sent events (SSE) that tells a worker when to claim. It carries no events itself. */
import { parseObject } from "./encoding.js";
import * as errors from "./errors.js";
import { toNetworkError, withTimeout } from "./http.js";
import { ReconnectBackoff } from "./timing.js";

/**
 * @import { Worker } from "./agent.js"
 * @import { Client, Clock, Frame, HttpResponse, SdkError, TabMessage } from "./types.js"
 */

const MAX_FRAME_LENGTH = 65_536;
const FRAME_KINDS = ["ready", "inbox_updated", "heartbeat", "reconnect", "revoked"];
/** A stream counts as dead after this many heartbeat intervals without data. */
const MISSED_HEARTBEATS = 2.5;
/** Within this time after a stream fails, a claim shows whether the server is down. */
const DOWNTIME_CHECK_SECONDS = 10;
const ACTIVITY = "the live connection";

/** An open stream. Iterating it yields frames {kind, ...data} until the server closes it. */
export class NotificationStream {
  retryMs = null;
  #body;
  #controller;
  #clock;

  /**
   * @param {HttpResponse["stream"]} stream
   * @param {{clock: Clock, silenceSeconds: number}} options
   */
  constructor({ body, controller }, { clock, silenceSeconds }) {
    this.silenceSeconds = silenceSeconds;
    this.#body = body;
    this.#controller = controller;
    this.#clock = clock;
  }

  abort() {
    this.#controller.abort(new errors.Unreachable("The stream was closed."));
  }

  async *[Symbol.asyncIterator]() {
    const reader = this.#body.getReader();
    const decoder = new TextDecoder();
    let buffer = "";
    try {
      for (;;) {
        const { done, value } = await this.#read(reader);
        if (done) return;
        // A CR at the end of a chunk may be the first half of a CRLF.
        buffer = (buffer + decoder.decode(value, { stream: true })).replace(/\r\n|\r(?!$)/g, "\n");
        const blocks = buffer.split("\n\n");
        buffer = blocks.pop();
        if (buffer.length > MAX_FRAME_LENGTH) {
          throw new errors.UnexpectedResponse(`A stream frame is longer than ${MAX_FRAME_LENGTH} characters.`);
        }
        for (const block of blocks) {
          const frame = this.#parseFrame(block);
          if (frame) yield frame;
        }
      }
    } finally {
      this.abort();
    }
  }

  async #read(reader) {
    try {
      return await withTimeout(this.#clock, this.silenceSeconds, this.#controller, () => reader.read());
    } catch (error) {
      throw toNetworkError(error, this.#controller.signal);
    }
  }

  #parseFrame(block) {
    let kind = "message";
    const lines = [];
    for (const line of block.split("\n")) {
      const [, name, value = ""] = /^([^:]*)(?:: ?(.*))?$/s.exec(line);
      if (name === "event") kind = value;
      if (name === "data") lines.push(value);
      if (name === "retry" && /^\d+$/.test(value)) this.retryMs = Number(value);
    }
    if (kind === "message" && !lines.length) return null;
    if (!FRAME_KINDS.includes(kind)) return { kind: "unknown", name: kind };
    const data = parseObject(lines.join("\n") || "{}");
    if (data === null) throw new errors.UnexpectedResponse(`The data of the ${kind} frame is not a JSON object.`);
    return { ...data, kind };
  }
}

/** Keeps a stream open for a worker, and applies its frames to the worker's poll schedule. */
export class NotificationListener {
  silenceSeconds = 30 * MISSED_HEARTBEATS;
  aborted = new AbortController();
  #client;
  #backoff;
  /** @type {Awaited<ReturnType<Client["subscribe"]>> | null} */
  #stream = null;
  #epoch = "";
  #failures = 0;
  #warnAt = Infinity;

  /** @param {Worker} worker */
  constructor(worker) {
    this.worker = worker;
    this.#client = worker.client.withOptions({ maxRetries: 0 });
    this.#backoff = new ReconnectBackoff(worker.random);
  }

  /**
   * Run until the worker closes. `onFrame` gets each frame, and {kind: "lost"} after each stream.
   * @param {(frame: TabMessage) => void} [onFrame]
   */
  async run(onFrame = () => {}) {
    while (!this.worker.closed) {
      const delay = await this.#listen(onFrame).catch((error) => this.#handleError(error));
      this.streamLost();
      onFrame({ kind: "lost" });
      if (delay === null) return;
      await this.worker.sleep(delay);
    }
  }

  abort() {
    this.aborted.abort();
    this.#stream?.abort();
  }

  /**
   * Read one stream to its end. Returns the seconds to wait before opening the next.
   * @param {(frame: TabMessage) => void} onFrame
   */
  async #listen(onFrame) {
    const stream = await this.#client.subscribe({ silenceSeconds: this.silenceSeconds, signal: this.aborted.signal });
    this.#stream = stream;
    for await (const frame of stream) {
      this.applyFrame(frame);
      stream.silenceSeconds = this.silenceSeconds;
      onFrame(frame);
      if (frame.kind === "reconnect") return this.#backoff.afterReconnectFrame(frame);
      if (frame.kind === "revoked") {
        // Perhaps only this token was revoked, so reconnect with a new one.
        this.worker.log.warn("The server revoked the stream. Reconnecting with a new token.");
        this.#client.forgetTokens();
        return this.#backoff.afterDisconnect();
      }
      if (this.worker.closed) return 0;
    }
    this.#recordLoss();
    return this.#backoff.afterDisconnect({ retryMs: stream.retryMs });
  }

  /**
   * Return the seconds to wait before reconnecting, or null if the worker has closed.
   * @param {SdkError} error
   */
  #handleError(error) {
    const { worker } = this;
    if (!(error instanceof errors.RestanteError)) throw error;
    if (worker.closed) return null;
    // An agent may have the claim grant without the read grant. It then works by polling.
    if (error instanceof errors.InsufficientScope || worker.shouldWaitForAccess(error)) {
      worker.logAccessDenied(ACTIVITY, error);
      return this.#backoff.afterDenial(error);
    }
    // A proxy may break only the stream, even by dropping its token or changing its path. So the next claim decides
    // whether this is server downtime or a fatal error.
    const isNews = error instanceof errors.IntermediaryError && !worker.downtime.isOngoing;
    if (isNews) worker.log.warn(`Stream lost: ${error.message}`);
    this.#recordLoss();
    return this.#backoff.afterDisconnect({ error });
  }

  /** Warn once if streams keep failing before a heartbeat, although the server is available. */
  #recordLoss() {
    const { clock, downtime, log } = this.worker;
    this.#failures = downtime.isOngoing ? 0 : this.#failures + 1;
    if (this.#failures === 1) this.#warnAt = clock.now() + DOWNTIME_CHECK_SECONDS;
    if (this.#failures < 3 || clock.now() < this.#warnAt) return;
    this.#warnAt = Infinity;
    log.warn(
      "The stream keeps failing, so events can arrive up to five minutes late. A proxy may buffer it or close idle " +
        "connections. To find out, run `restante doctor --url URL --patient` on the server.",
    );
  }

  /** @param {Frame} frame */
  applyFrame(frame) {
    const { worker } = this;
    if (frame.kind === "reconnect") worker.schedule.streamLost(worker.clock.now(), { announced: true });
    else worker.schedule.frameReceived(worker.clock.now());
    worker.schedule.streamCoversClaims = this.#client.core.tokens.readsClaimedProjects;
    // The first frames do not reset the backoff, because a proxy may cut each stream after them.
    const isProven = frame.kind === "inbox_updated" && worker.schedule.trustsStream;
    if (isProven || frame.kind === "heartbeat") {
      this.#backoff.reset();
      this.#failures = 0;
    }
    if (frame.kind === "ready") {
      if (frame.heartbeat_seconds > 0) this.silenceSeconds = frame.heartbeat_seconds * MISSED_HEARTBEATS;
      this.#epoch = frame.epoch ?? "";
      worker.logAccessRestored(ACTIVITY);
      worker.downtime.recordSuccess();
      worker.hasAuthenticated = true;
      const hasMoved = worker.head !== null && (worker.head.cursor !== frame.head || worker.head.epoch !== this.#epoch);
      this.#updateHead(frame.head, frame.claimable || hasMoved);
    } else if (frame.kind === "inbox_updated") {
      this.#updateHead(frame.cursor_hint, true);
    }
  }

  #updateHead(cursor, hasNews) {
    if (this.#epoch) this.worker.head = { cursor, epoch: this.#epoch };
    if (hasNews) this.worker.schedule.pollNow();
    this.worker.notify();
  }

  streamLost() {
    this.worker.schedule.streamLost(this.worker.clock.now());
    this.worker.notify();
  }
}

/**
 * Shares one stream between the browser tabs of an origin. The tab that holds a Web Lock is the leader. It reads the
 * stream and forwards the frames over a BroadcastChannel. When it closes, the next tab gets the lock.
 */
export class SharedStream extends NotificationListener {
  #name;
  #locks;
  #channel;
  #isLeader = false;
  #readyFrame = null;
  #lastMessageAt = Infinity;

  /**
   * @param {Worker} worker
   * @param {{locks?: LockManager, Channel?: typeof BroadcastChannel}} [options]
   */
  constructor(worker, { locks = navigator.locks, Channel = BroadcastChannel } = {}) {
    super(worker);
    this.#name = `restante ${worker.client.core.baseUrl} ${worker.client.agentId}`;
    this.#locks = locks;
    this.#channel = new Channel(this.#name);
    this.#channel.onmessage = ({ data }) => this.#onMessage(data);
  }

  async run() {
    this.#channel.postMessage({ kind: "who" }); // Asks the leader to repeat its `ready` frame.
    const leading = this.#locks
      .request(this.#name, { signal: this.aborted.signal }, () => this.#lead())
      .catch((error) => {
        if (error?.name !== "AbortError") throw error;
      });
    await Promise.all([leading, this.#watchLeader()]);
  }

  abort() {
    super.abort();
    this.#channel.close();
  }

  #lead() {
    this.#isLeader = true;
    this.#lastMessageAt = Infinity;
    return super.run((frame) => {
      if (frame.kind === "ready") this.#readyFrame = frame;
      if (["lost", "reconnect", "revoked"].includes(frame.kind)) this.#readyFrame = null;
      if (!this.worker.closed) this.#channel.postMessage(frame);
    });
  }

  /** @param {TabMessage} frame */
  #onMessage(frame) {
    if (this.worker.closed) return;
    if (frame.kind === "who") {
      if (this.#readyFrame) this.#channel.postMessage(this.#readyFrame);
    } else if (!this.#isLeader) {
      if (frame.kind === "lost") return this.streamLost();
      this.#lastMessageAt = this.worker.clock.now();
      this.applyFrame(frame);
      this.worker.notify();
    }
  }

  /** Fall back to polling if the leader goes silent, which happens when its tab is frozen or killed. */
  async #watchLeader() {
    while (!this.worker.closed) {
      const remaining = this.#lastMessageAt + this.silenceSeconds - this.worker.clock.now();
      if (remaining <= 0) this.streamLost();
      else await this.worker.waitForChange(remaining);
    }
  }

  streamLost() {
    this.#lastMessageAt = Infinity;
    super.streamLost();
  }
}
