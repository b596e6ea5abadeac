/**
 * The order in which one claimed event is worked.
 *
 * recall → (known: ack without work) → handler → remember, if it succeeded → settle
 *
 * A turn is not remembered: an event that comes again has had none of it, so all of it is done anew.
 */
import { uniform } from "./clock.js";
import * as errors from "./errors.js";
import {
  Ack, Release, Turn, isResultRefused, nameOf, reasonOf, refused, rejectRefusedResult, verbOfError, verbOfResult, verbOfStop,
} from "./outcome.js";
import { platform } from "./platform.js";

const PAUSE_CEILING_SECONDS = 5;
const CLAIM_OVER = [errors.StaleClaim, errors.NotFound, errors.TurnConflict];

/**
 * How the delivery ended, a name of the summary: acked, known (acked without work: the record had it), released,
 * failed (released with an error), rejected, stale (the claim was over before the settle), stopped (given up when
 * told to, nothing left to settle), unsettled (no settle got through; the lease will end).
 */
export async function work(delivery, { client, state, renewal, handler, random, pause, log }) {
  const settling = new Settling(delivery, { client, state, renewal, random, pause, log });
  const known = await state.find(delivery.event.event_id);
  if (known !== null) return (await settling.settle(new Ack(known.result))) ?? "known";
  const verb = await handled(delivery, handler, log);
  if (verb === null) return "stopped";
  if (verb instanceof Ack) await state.add(delivery.event.event_id, verb.result);
  return (await settling.settle(verb)) ?? endOf(verb);
}

async function handled(delivery, handler, log) {
  if (delivery.stopReason !== null) return verbOfStop(delivery); // before it was begun
  try {
    return verbOfResult(delivery, await platform.handled.run(delivery.traceparent, () => handler(delivery)), log);
  } catch (error) {
    return verbOfError(delivery, error, log);
  }
}

class Settling {
  constructor(delivery, { client, state, renewal, random, pause, log }) {
    Object.assign(this, { delivery, client, state, renewal, random, pause, log });
  }

  /** Until it is done or refused, for as long as the lease is ours; null: done as it was said. */
  async settle(verb) {
    try {
      return await this.#tell(verb);
    } catch (error) {
      if (!(error instanceof errors.RestanteError)) throw error;
      if (CLAIM_OVER.some((kind) => error instanceof kind)) return this.#stale();
      this.#warn("settle-failed", error);
      return "unsettled";
    }
  }

  /**
   * Tell the server until it has answered; its refusal is thrown. The work is too dear to be lost to a server that
   * is away, or to a grant, for a while.
   */
  async #tell(verb) {
    for (let failures = 0; ; failures += 1) {
      try {
        return await this.#say(verb);
      } catch (error) {
        if (!isWaitedOut(error)) throw error;
        if (!failures) this.#warn("settle-waits", error);
        await this.pause(this.delivery, this.#wait(error, failures));
        if (this.delivery.mustStop) return "unsettled";
      }
    }
  }

  /**
   * One try. A refused result rejects the event; any other refused content is a failed attempt. A turn that
   * lacks a scope may lack the claim's own. Then its failure is refused as well, and the next try is the turn's again.
   */
  async #say(verb) {
    if (this.delivery.unsentProgress !== null) await this.renewal.renew(this.delivery);
    try {
      await this.#call(verb);
      return null;
    } catch (error) {
      if (!isItsFault(verb, error)) throw error;
      if (isResultRefused(verb, error)) {
        const { event_id: eventId } = this.delivery.event;
        await this.#call(rejectRefusedResult(eventId, verb, error, this.log));
        await this.state.forget(eventId); // A redrive must run the handler.
        return "rejected";
      }
      await this.#call(refused(verb, error));
      this.#warn("settle-refused", error);
      return "failed";
    }
  }

  #warn(what, error) {
    this.log.warn(`${what} event_id=${this.delivery.event.event_id} error=${reasonOf(error)}`);
  }

  #wait(error, failures) {
    const named = error.retryAfterSeconds;
    if (named) return named * uniform(this.random, 1, 1.25);
    return uniform(this.random, 0.1, Math.min(PAUSE_CEILING_SECONDS, 2 ** failures));
  }

  #call(verb) {
    const { event, generation } = this.delivery;
    if (verb instanceof Turn) return this.#turn(verb);
    if (verb instanceof Ack) return this.client.ack(event.event_id, generation, verb);
    if (verb instanceof Release) return this.client.release(event.event_id, generation, verb);
    return this.client.reject(event.event_id, generation, verb);
  }

  #turn(turn) {
    const { event, generation } = this.delivery;
    const name = nameOf(turn.end);
    const said = Object.entries(turn.end).filter(([, value]) => value !== null);
    const parts = { [name]: [{ event_id: event.event_id, claim_generation: generation, ...Object.fromEntries(said) }] };
    if (turn.memory.length) parts.memory = turn.memory;
    if (turn.publish.length) parts.publish = turn.publish;
    return this.client.turn(parts, {
      projects: [event.project],
      // this claim's turn: tried again it is done once
      idempotencyKey: `turn-${event.event_id}-${generation}`,
    });
  }

  #stale() {
    this.delivery.stop("lease_lost");
    return "stale";
  }
}

const isWaitedOut = (error) =>
  errors.isPassing(error) || errors.isAccess(error) || error instanceof errors.IdempotencyInFlight;

function isItsFault(verb, error) {
  if (verb instanceof Ack) return isResultRefused(verb, error);
  if (!(verb instanceof Turn)) return errors.isRefused(error) && Object.values(verb).some((said) => said !== null);
  if (error instanceof errors.TurnConflict) return !error.isStale;
  if (error instanceof errors.InsufficientScope || error instanceof errors.InvalidScope) return true;
  return error instanceof errors.ApiError && !isWaitedOut(error);
}

function endOf(verb) {
  if (verb instanceof Turn) return endOf(verb.end);
  if (verb instanceof Ack) return "acked";
  if (verb instanceof Release) return verb.error ? "failed" : "released";
  return "rejected";
}
