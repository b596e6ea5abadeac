/* Makes a double click count as one click, and asks before a form drops another form's input.
   The script is not deferred, because the second click can land on a page that is still loading. */
"use strict";
window.restanteIsEdited = (field) => {
  if (field.matches("[type=checkbox], [type=radio]")) return field.checked !== field.defaultChecked;
  if (!field.matches("select")) return field.value !== field.defaultValue;
  return field.selectedIndex > -1 && field[field.selectedIndex] !== (field.querySelector("[selected]") ?? field[0]);
};
(() => {
  const UNSAVED = "Another part of this page has changes that are not saved. Continue without them?";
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

  /* A selection in a table and the text of a folded form are not in use. A form that refuses
     what the other one offers has the attribute data-discards. */
  const hasOtherEdits = (form) =>
    !form.hasAttribute("data-discards") &&
    [...document.querySelectorAll("main :is(input, textarea, select):not(tbody *, details:not([open]) *)")].some(
      (field) => field.form !== form && field.form?.getAttribute("method") === "post" && window.restanteIsEdited(field),
    );

  addEventListener("submit", (event) => {
    const form = event.target;
    if (event.defaultPrevented || form.getAttribute("method") !== "post") return;
    if (event.timeStamp - submittedAt.get(form) < BLOCKED_MS || (hasOtherEdits(form) && !confirm(UNSAVED)))
      event.preventDefault();
    else submittedAt.set(form, event.timeStamp);
  });
  addEventListener("input", ({ target }) => submittedAt.delete(target.form));
  addEventListener("pageshow", ({ persisted }) => {
    if (persisted) submittedAt = new WeakMap();
  });
})();
