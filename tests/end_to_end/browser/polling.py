"""Make a page poll on demand, instead of waiting for its timer."""

from __future__ import annotations

from playwright.sync_api import BrowserContext, Page

# Playwright's own clock would advance in all of a context's tabs at once.
_HOLD_TIMERS = """{
  const startTimer = setTimeout, stopTimer = clearTimeout, now = Date.now();
  Date.now = () => now;
  window.heldTimers = new Map();
  window.setTimeout = (callback, delay) => {
    const isHeld = delay >= 2000, id = startTimer(isHeld ? () => {} : callback, delay);
    if (isHeld) heldTimers.set(id, callback);
    return id;
  };
  window.clearTimeout = (id) => heldTimers.delete(id) || stopTimer(id);
}"""
_POLL = """() => new Promise((resolve) => {
  addEventListener("htmx:afterRequest", () => resolve(true), { once: true });
  const due = [...heldTimers.values()];
  heldTimers.clear();
  for (const callback of due) callback();
  if (!document.querySelector(".htmx-request")) resolve(false);
})"""


def pause_timers(target: BrowserContext | Page) -> None:
    """Stop the clock of the pages that open from now on. They poll only in `poll`."""
    target.add_init_script(_HOLD_TIMERS)


def poll(page: Page) -> bool:
    """Run the page's timers, and wait for the response. Return whether the page polled."""
    return bool(page.evaluate(_POLL))
