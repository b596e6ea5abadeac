/* Keyboard shortcuts; `?` lists them. They navigate or open things and never change data. */
"use strict";
(() => {
  const STORAGE_KEY = "restante-keys";
  const dialog = document.getElementById("keys");
  if (!dialog) return;
  const toggle = dialog.querySelector("input[type=checkbox]");
  const enabled = () => localStorage.getItem(STORAGE_KEY) !== "off";
  toggle.checked = enabled();
  toggle.addEventListener("change", () => localStorage.setItem(STORAGE_KEY, toggle.checked ? "on" : "off"));
  const opener = document.querySelector("[data-opens=keys]");
  opener.hidden = false;
  opener.addEventListener("click", () => {
    document.getElementById("account-menu").focus(); // The menu closes, so the dialog returns the focus here.
    dialog.showModal();
  });
  const click = (selector) => document.querySelector(selector)?.click();
  const firstPage = () =>
    [...document.querySelectorAll("main .pager a, main footer a")]
      .find((link) => /^(First|Newest)( page)?$/.test(link.textContent.trim()))
      ?.click(); // Lists have no "previous page" link.
  const listRows = () =>
    [...document.querySelectorAll("main tbody tr, main [data-row]")].filter((row) => row.querySelector("a[href]"));
  const currentRow = () => document.activeElement.closest("tr, [data-row]");
  const moveFocus = (offset) => {
    const all = listRows();
    const next = all[Math.min(Math.max(all.indexOf(currentRow()) + offset, 0), all.length - 1)];
    next?.querySelector("a[href]").focus();
  };
  const SHORTCUTS = {
    "?": () => dialog.showModal(),
    "/": () => document.getElementById("find")?.focus(),
    j: () => moveFocus(1),
    k: () => moveFocus(-1),
    x: () => currentRow()?.querySelector("input[type=checkbox]")?.click(),
    ".": () => currentRow()?.querySelector("summary, button, .button")?.focus(),
    f: () => document.querySelector("main .filters :is(.search input, summary, select, a)")?.focus(),
    "[": () => firstPage(),
    "]": () => click("a[rel=next]"),
    t: () => document.dispatchEvent(new Event("restante:toggle-time-zone")),
  };
  let prefixPressedAt = 0;
  document.addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || dialog.open) return;
    const typing = event.target.closest?.(
      "input:not([type=checkbox], [type=radio]), textarea, select, [contenteditable]",
    );
    if (event.key === "Escape") {
      const open =
        document.activeElement.closest("details[open]:not(.menu)") || document.querySelector("details.confirm[open]");
      if (typing && !open) typing.blur();
      if (open) {
        open.open = false;
        open.querySelector("summary").focus();
      }
      return;
    }
    if (typing || !enabled()) return;
    if (Date.now() - prefixPressedAt < 1500) {
      prefixPressedAt = 0;
      const link = document.querySelector(`#main-nav [data-key="${CSS.escape(event.key)}"]`);
      if (link) {
        event.preventDefault();
        link.click();
      }
      return;
    }
    if (event.key === "g") {
      prefixPressedAt = Date.now();
      return;
    }
    const action = Object.hasOwn(SHORTCUTS, event.key) ? SHORTCUTS[event.key] : null;
    if (action) {
      event.preventDefault();
      action();
    }
  });
})();
