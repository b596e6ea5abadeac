/* Makes a double click count as one click, and asks before a form or link drops a form's input.
   The script is not deferred, because the second click can land on a page that is still loading. */
"use strict";
window.restanteIsEdited = (field) => {
  if (field.matches("[type=checkbox], [type=radio]")) return field.checked !== field.defaultChecked;
  if (!field.matches("select")) return field.value !== field.defaultValue;
  return field.selectedIndex > -1 && field[field.selectedIndex] !== (field.querySelector("[selected]") ?? field[0]);
};
(() => {
  const UNSAVED = "This page has changes or selected rows that will be lost. Continue without them?";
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

  /* A search box and the text of a folded form are not in use. */
  const hasOtherEdits = (form) =>
    [...document.querySelectorAll("main :is(input, textarea, select):not([type=search], details:not([open]) *)")].some(
      (field) =>
        field.form !== form && field.form?.matches("[method=post], [data-selection]") && window.restanteIsEdited(field),
    );
  /* A form or link has data-discards if it refuses what the page offers, or only downloads a file. */
  const mayLeave = (control) => control.hasAttribute("data-discards") || !hasOtherEdits(control) || confirm(UNSAVED);

  addEventListener("click", (event) => {
    // A link in a form's footer, such as Cancel, is that form's own way out.
    const link = event.target.closest(".layout a[href]:not([href^='#'], [target], form footer a)");
    const opensElsewhere = event.ctrlKey || event.metaKey || event.shiftKey;
    if (link && !opensElsewhere && !event.defaultPrevented && !mayLeave(link)) event.preventDefault();
  });
  addEventListener("submit", (event) => {
    const form = event.target;
    const method = form.getAttribute("method");
    if (event.defaultPrevented || method === "dialog") return;
    if (event.timeStamp - submittedAt.get(form) < BLOCKED_MS || !mayLeave(form)) event.preventDefault();
    else if (method === "post") submittedAt.set(form, event.timeStamp);
  });
  addEventListener("input", ({ target }) => submittedAt.delete(target.form));
  addEventListener("pageshow", ({ persisted }) => {
    if (persisted) submittedAt = new WeakMap();
  });
})();
