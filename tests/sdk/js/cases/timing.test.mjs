/** The clock, and the delays for polling, reconnecting and retrying. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { RateLimited, Unreachable } from "restante-agent";

import { createSuspendFixture, importLib } from "./support.mjs";

const { PollSchedule, ReconnectBackoff, requestRetryDelay, systemClock, DEFAULT_RETRY } = await importLib("timing");

const HOUR = 3600;

const claim = (fields = {}) => ({ events: [], claimable: 0, ...fields });
const rateLimited = (seconds) =>
  new RateLimited({ slug: "rate-rateLimited", status: 429, retry_after_seconds: seconds, fields: {} });
const [lowest, highest] = [() => 0, () => 1];

test("the poll interval doubles from 1 s to 5 min and resets after an event", () => {
  const schedule = new PollSchedule({ random: lowest, now: 0 });
  const delays = [];
  for (let now = 0; delays.length < 11; ) {
    schedule.claimStarted();
    schedule.claimSucceeded(claim(), { limit: 1, now });
    delays.push(schedule.dueAt() - now);
    now = schedule.dueAt();
  }
  assert.deepEqual(delays, [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
  schedule.claimStarted();
  schedule.claimSucceeded(claim({ events: [{}] }), { limit: 2, now: 5000 });
  assert.equal(schedule.dueAt(), 5001);
});

test("next_poll_ms is a maximum delay, and Retry-After is a minimum", () => {
  for (const random of [lowest, highest]) {
    const schedule = new PollSchedule({ random, now: 0 });
    schedule.claimSucceeded(claim({ next_poll_ms: 20_000 }), { limit: 1, now: 0 });
    assert.ok(schedule.dueAt() >= 1 && schedule.dueAt() <= 1.2);
    schedule.claimSucceeded(claim({ next_poll_ms: 500 }), { limit: 1, now: 0 });
    assert.equal(schedule.dueAt(), 0.5);
    schedule.claimFailed(rateLimited(30), 100);
    schedule.pollNow();
    assert.ok(schedule.dueAt() >= 130 && schedule.dueAt() <= 136, "A notification does not override Retry-After.");
  }
});

test("a notification makes a claim due now, and a lost stream makes it due soon", () => {
  const schedule = new PollSchedule({ random: lowest, now: 0 });
  schedule.frameReceived(-30);
  schedule.frameReceived(0);
  schedule.claimStarted();
  schedule.claimSucceeded(claim(), { limit: 1, now: 0 });
  assert.equal(schedule.dueAt(), 300);
  schedule.pollNow();
  assert.equal(schedule.dueAt(), -Infinity);
  schedule.claimStarted();
  assert.equal(schedule.dueAt(), 300);
  schedule.streamLost(10);
  assert.equal(schedule.dueAt(), 11);
});

test("polling continues until the stream outlasts its first frames", () => {
  const schedule = new PollSchedule({ random: lowest, now: 0 });
  const pollsAfterFrame = (now, fields) => {
    schedule.frameReceived(now);
    schedule.claimSucceeded(claim({ next_poll_ms: 60_000, ...fields }), { limit: 1, now });
    return schedule.dueAt() < now + 300;
  };
  assert.deepEqual([pollsAfterFrame(0), pollsAfterFrame(1), pollsAfterFrame(30)], [true, true, false]);
  assert.ok(pollsAfterFrame(31, { reason: "throttled" }));
  schedule.streamLost(40, { announced: true });
  assert.ok(!pollsAfterFrame(41));
  schedule.streamLost(50);
  assert.ok(pollsAfterFrame(51));
});

test("a worker at max_in_flight polls only while events wait", () => {
  const schedule = new PollSchedule({ random: lowest, now: 0 });
  schedule.hasStream = schedule.trustsStream = true;
  const getDelay = (claimable) => {
    schedule.claimSucceeded(claim({ reason: "in_flight", claimable, next_poll_ms: 1000 }), { limit: 1, now: 0 });
    return schedule.dueAt();
  };
  assert.deepEqual([getDelay(3), getDelay(0)], [1, 300]);
});

test("the end of a lease triggers a claim for held-back events", () => {
  const schedule = new PollSchedule({ random: lowest, now: 0 });
  schedule.claimSucceeded(claim({ claimable: 3, next_poll_ms: 1000 }), { limit: 4, now: 0 });
  assert.equal(schedule.dueAt(), 1);
  schedule.leaseEnded();
  assert.ok(schedule.dueAt() <= 0);
});

test("failed claims back off for up to a minute", () => {
  const schedule = new PollSchedule({ random: highest, now: 0 });
  const delays = Array.from({ length: 9 }, () => {
    schedule.claimFailed(new Unreachable("away"), 0);
    return schedule.dueAt();
  });
  assert.deepEqual(delays, [1, 2, 4, 8, 16, 32, 60, 60, 60]);
});

test("reconnects back off until reset, and follow the delays from the server", () => {
  const backoff = new ReconnectBackoff(highest);
  const delays = Array.from({ length: 8 }, () => backoff.afterDisconnect());
  assert.deepEqual(delays, [1, 2, 4, 8, 16, 32, 60, 60]);
  backoff.reset();
  assert.equal(backoff.afterDisconnect({ retryMs: 3000 }), 3);
  assert.equal(new ReconnectBackoff(lowest).afterDisconnect(), 0);
  assert.equal(backoff.afterDisconnect({ error: rateLimited(40) }), 50);
  assert.equal(backoff.afterDisconnect({ error: rateLimited(0) }), 2);
  assert.equal(backoff.afterReconnectFrame({ reason: "shutdown", retry_after_ms: 4000 }), 5);
  assert.equal(backoff.afterReconnectFrame({ reason: "replaced", retry_after_ms: 0 }), 120);
});

test("only retryable errors are retried, within the attempt limit and the time budget", () => {
  const delayAfter = (error, attempt, waitedSeconds = 0) =>
    requestRetryDelay(DEFAULT_RETRY, attempt, error, { waitedSeconds, random: highest });
  assert.deepEqual(
    [1, 2, 3, 4, 5, 6].map((attempt) => delayAfter(new Unreachable("away"), attempt)),
    [0.5, 1, 2, 4, 8, null],
  );
  assert.equal(delayAfter(rateLimited(50), 1), null, "62.5 s exceeds the budget of a minute.");
  assert.equal(delayAfter(rateLimited(10), 1, 55), null);
  assert.equal(delayAfter(Object.assign(rateLimited(1), { retryable: false }), 1), null);
});

test("sleep counts the time spent in suspend", async (t) => {
  const { machine } = createSuspendFixture(t);
  const until = systemClock.now() + HOUR;
  const pause = systemClock.sleep(HOUR);
  machine.suspend(2 * HOUR);
  await pause;
  assert.ok(systemClock.now() > until);
});

test("frames postpone no poll after a sleep, a broken stream or a claim with events", () => {
  const trusting = (fields) => {
    const schedule = new PollSchedule({ random: lowest, now: 0 });
    schedule.frameReceived(-30);
    schedule.frameReceived(0);
    schedule.claimSucceeded(claim(fields), { limit: 2, now: 0 });
    return schedule;
  };
  const [idle, slept, broken, ended, busy] = [{}, {}, {}, {}, { events: [{}] }].map(trusting);
  broken.streamLost(10);
  ended.streamLost(10, { announced: true });
  for (const schedule of [idle, broken, busy]) schedule.frameReceived(10);
  slept.frameReceived(HOUR);
  assert.deepEqual(
    [idle, slept, broken, ended, busy].map((schedule) => schedule.dueAt()),
    [310, 300, 11, 13, 300],
  );
});
