/* A page's #poll element fetches the page again with htmx, and patch.js applies the differences.
   This script holds back the parts that the reader is using, and reports polls that fail. */
"use strict";
(() => {
  // Reload a page from the back-forward cache, because its session may have ended.
  addEventListener("pageshow", (event) => {
    if (event.persisted) location.reload();
  });
  if (!document.getElementById("poll")) return;

  const TIMEOUT_MS = 15000;
  const FAILURES = { 204: "unavailable", 401: "signed-out", 403: "unavailable", 404: "unavailable" };
  const all = (root, selector) => [...root.querySelectorAll(selector)];
  const { track, patch, getSource } = window.restantePatch;
  const layout = document.querySelector(".layout");
  track(layout);
  const isPoll = (event) => event.detail.requestConfig.elt.id === "poll";
  let isStopped = false;
  let updatedAt = new Date();

  const hasEdits = (root) => all(root, "input, textarea, select").some(window.restanteIsEdited);

  const IN_USE = [
    "form:has(:is(input:not([type=checkbox]), textarea, select):focus)",
    ":is(a, button, input, summary):active",
    // A click must not land on another row. On a touch screen, :hover stays after a tap.
    ...(matchMedia("(hover: hover)").matches ? ["tbody :is(button, input):hover"] : []),
  ].join();

  /* Return the elements that must not change now. A form is held as a whole, because its hidden
     fields and its action belong to what the reader saw. So is a list, whose rows could move,
     and a chart, whose columns could change. */
  const listHeldElements = () => {
    const menus = all(layout, "details[open]:is(.confirm, [data-menu], :has(> .popover))");
    const elements = [
      ...all(layout, IN_USE),
      ...all(layout, "form").filter(hasEdits),
      ...menus.filter((menu) => !getSource(menu).open),
    ];
    if (!getSelection().isCollapsed) {
      const node = getSelection().getRangeAt(0).commonAncestorContainer;
      const selected = node instanceof Element ? node : node.parentElement;
      elements.push(selected.contains(layout) ? layout : selected);
    }
    const wholes = ["form", "tbody, ol, ul", ".chart-data"];
    return elements.flatMap((element) => [element, ...wholes.map((selector) => element.closest(selector))]);
  };

  /* Apply a poll's response, and return the page's status. */
  const update = (xhr) => {
    const newer = new DOMParser().parseFromString(xhr.responseText, "text/html");
    const requested = new URL(document.getElementById("poll").getAttribute("hx-get"), location);
    const isSamePage = new URL(xhr.responseURL).pathname === requested.pathname;
    if (!isSamePage || !newer.getElementById("poll")) return "unavailable";
    // Each response has a new form key. With the old one, a form that is sent twice still counts once.
    const formKey = layout.querySelector("[name=form_key]");
    if (formKey) for (const field of all(newer, "[name=form_key]")) field.value = formKey.value;

    const focused = document.activeElement;
    const isCurrent = patch(layout, newer.querySelector(".layout"), listHeldElements());
    if (focused !== document.activeElement) focused.focus({ preventScroll: true }); // Its row has moved.
    document.title = newer.title;
    htmx.process(layout);
    document.dispatchEvent(new Event("restante:swapped"));
    document.dispatchEvent(new Event("restante:render-times"));
    return isCurrent ? "live" : "paused";
  };

  /* Return the heading of the console's own error page. Any other response comes from a proxy. */
  const describeFailure = (xhr) => {
    const page = new DOMParser().parseFromString(xhr.responseText, "text/html");
    const heading = xhr.getResponseHeader("Restante-Version") && page.querySelector("h1")?.textContent;
    return `${heading || "The server cannot be reached"}.`;
  };

  const showFailure = (text) => {
    const element = document.getElementById("poll-failure");
    if (element.textContent !== text) element.textContent = text;
  };

  /* The banners are in a live region, so their text must change only when the status does. */
  const showStatus = (status) => {
    if (status === "live") updatedAt = new Date();
    for (const element of all(document, "[data-poll-status]")) element.hidden = element.dataset.pollStatus !== status;
    for (const time of all(document, `[data-poll-status=${status}] time`)) {
      time.dateTime = updatedAt.toISOString();
      time.dataset.format = "seconds";
    }
    document.dispatchEvent(new Event("restante:render-times"));
  };

  htmx.on("htmx:confirm", (event) => {
    const mustWait = isStopped || document.hidden || document.querySelector(".htmx-request");
    if (event.target.id === "poll" && mustWait) event.preventDefault();
  });
  htmx.on("htmx:configRequest", (event) => {
    if (event.target.id === "poll") event.detail.timeout = TIMEOUT_MS;
  });
  htmx.on("htmx:beforeSwap", (event) => {
    if (isPoll(event)) event.detail.shouldSwap = false;
  });
  // A form's response can replace the page's content, also with another page, which a poll must not undo.
  htmx.on("htmx:afterSwap", ({ target }) => {
    // After an error, the content is still the tracked one, with the changes of htmx and other scripts.
    if (target.id !== "page" || getSource(target)) return;
    track(target);
    isStopped = Boolean(target.querySelector("[data-other-page]"));
    if (isStopped) showStatus("paused");
  });
  htmx.on("htmx:afterRequest", (event) => {
    if (!isPoll(event) || isStopped) return;
    const { status } = event.detail.xhr;
    isStopped = status === 403; // Each denied request is written to the audit log.
    if (status !== 200) showFailure(describeFailure(event.detail.xhr));
    showStatus(status === 200 ? update(event.detail.xhr) : (FAILURES[status] ?? "offline"));
  });
  document.addEventListener("DOMContentLoaded", () => showStatus("live"));
})();
