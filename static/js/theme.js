/* Switches the theme without a reload, so that unsaved input survives. If the server does not
   confirm the change, the form is submitted normally. */
"use strict";
(() => {
  document.addEventListener("submit", async (event) => {
    const form = event.target.closest("form.themes");
    const button = event.submitter;
    if (!form || !button || button.name !== "theme") return;
    event.preventDefault();
    const body = new URLSearchParams(new FormData(form));
    body.set("theme", button.value);
    const headers = { "HX-Request": "true" };
    const response = await fetch(form.action, { method: "POST", body, headers }).catch(() => null);
    if (response?.status !== 204) {
      const input = document.createElement("input");
      Object.assign(input, { type: "hidden", name: "theme", value: button.value });
      form.append(input);
      form.submit();
      return;
    }
    if (button.value === "system") delete document.documentElement.dataset.theme;
    else document.documentElement.dataset.theme = button.value;
    for (const option of form.querySelectorAll("button[name=theme]")) {
      option.setAttribute("aria-pressed", String(option === button));
    }
  });
})();
