/* Copy buttons. They stay hidden unless the browser has the Clipboard API. */
"use strict";
(() => {
  if (!navigator.clipboard) return;
  const showButtons = () => {
    for (const button of document.querySelectorAll("button[data-copy][hidden]")) button.hidden = false;
  };
  document.addEventListener("click", async (event) => {
    const button = event.target.closest("button[data-copy]");
    if (!button) return;
    try {
      await navigator.clipboard.writeText(button.dataset.copy);
      button.dataset.status = "copied";
    } catch {
      button.dataset.status = "failed";
    }
    const label = button.querySelector(".sr-only");
    if (label) label.textContent = button.dataset.status === "copied" ? "Copied" : "Copy failed";
    setTimeout(() => {
      delete button.dataset.status;
      if (label) label.textContent = "Copy";
    }, 2000);
  });
  document.addEventListener("restante:swapped", showButtons);
  showButtons();
})();
