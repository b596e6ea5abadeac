/* Makes a double click count as one click. The server also recognizes a form that arrives twice.
   The script is not deferred, because the second click can land on a page that is still loading. */
"use strict";
(() => {
  /* A download or a stopped request leaves the page in place, so a form is blocked only briefly. */
  const BLOCKED_MS = 5000;
  let submittedAt = new WeakMap();
  let firstTarget = null;

  // If the answer was fast, the second click would act on whatever is now under the pointer.
  const ignoreSecondClick = (event) => {
    if (event.detail <= 1) firstTarget = event.target;
    else if (event.target !== firstTarget) {
      event.preventDefault();
      event.stopImmediatePropagation();
    }
  };
  addEventListener("click", ignoreSecondClick, { capture: true });

  addEventListener("submit", (event) => {
    const form = event.target;
    if (event.defaultPrevented || form.getAttribute("method") !== "post") return;
    if (event.timeStamp - submittedAt.get(form) < BLOCKED_MS) event.preventDefault();
    else submittedAt.set(form, event.timeStamp);
  });
  addEventListener("input", ({ target }) => submittedAt.delete(target.form));
  addEventListener("pageshow", ({ persisted }) => {
    if (persisted) submittedAt = new WeakMap();
  });
})();
