/* Copy buttons, and the JSON viewer's buttons that fold everything. They are hidden without scripts.
   A button copies its data-copy value, or else the data-copy-text element of its data-copy-scope. */
"use strict";
(() => {
  const showButtons = () => {
    const selector = navigator.clipboard ? "button:is([data-copy], [data-fold])" : "button[data-fold]";
    for (const button of document.querySelectorAll(selector)) button.hidden = false;
  };
  const copy = async (button) => {
    const text =
      button.dataset.copy || button.closest("[data-copy-scope]").querySelector("[data-copy-text]").textContent;
    try {
      await navigator.clipboard.writeText(text);
      button.dataset.status = "copied";
    } catch {
      button.dataset.status = "failed";
    }
    const label = button.querySelector("[aria-live]");
    if (label) label.textContent = button.dataset.status === "copied" ? "Copied" : "Copy failed";
    setTimeout(() => {
      delete button.dataset.status;
      if (label) label.textContent = "Copy";
    }, 2000);
  };
  const fold = (button) => {
    // The outermost level stays open, so that its keys remain visible.
    button
      .closest(".json-viewer")
      .querySelectorAll("details")
      .forEach((details, index) => {
        details.open = index === 0 || button.dataset.fold === "expand";
      });
  };
  document.addEventListener("click", (event) => {
    const button = event.target.closest("button:is([data-copy], [data-fold])");
    if (button) (button.dataset.fold ? fold : copy)(button);
  });
  document.addEventListener("restante:swapped", showButtons);
  showButtons();
})();
