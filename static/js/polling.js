/* A page's #poll element reloads the page with htmx, which replaces the regions marked hx-swap-oob.
   This script keeps that from disturbing the reader, and reports polls that fail. */
"use strict";
(() => {
  // Reload a page from the back-forward cache, because its session may have ended.
  addEventListener("pageshow", (event) => {
    if (event.persisted) location.reload();
  });
  if (!document.getElementById("poll")) return;

  const TIMEOUT_MS = 15000;
  const all = (root, selector) => [...root.querySelectorAll(selector)];
  const markup = (region) => region.outerHTML.replace(' hx-swap-oob="true"', "");
  const readMarkup = (page) => new Map(all(page, "[hx-swap-oob]").map((region) => [region.id, markup(region)]));
  let lastMarkup = readMarkup(document);
  const isPoll = (event) => event.detail.requestConfig.elt.id === "poll";
  let isStopped = false;
  let isPollResponse = false;
  let isPaused = false;
  let restoreState;

  const hasEdits = (root) =>
    all(root, "input, textarea").some((field) =>
      field.matches("[type=checkbox], [type=radio]")
        ? field.checked !== field.defaultChecked
        : field.value !== field.defaultValue,
    ) ||
    all(root, "select").some(
      (select) =>
        select.selectedIndex > -1 && select[select.selectedIndex] !== (select.querySelector("[selected]") ?? select[0]),
    );

  const IN_USE = [
    ":is(input:not([type=checkbox]), textarea, select):focus",
    "details[open]:is(.confirm, [data-menu]), details[open] :is(form, .popover)",
    // A click must not land on another row. On a touch screen, :hover stays after a tap.
    matchMedia("(hover: hover)").matches ? ":active, tbody :is(button, input):hover" : ":active",
  ].join();
  const isInUse = (region) =>
    hasEdits(region) ||
    region.querySelector(IN_USE) !== null ||
    (!getSelection().isCollapsed && getSelection().containsNode(region, true));

  /* Name each element by its row and its position there, so that it is found after rows have moved. */
  const nameElements = (region) => {
    const counts = new Map();
    return all(region, "a, button, input, details, summary, div, pre, ol, [tabindex]")
      .concat(region)
      .map((element) => {
        const row = element.closest("[data-row], tr");
        const label = element.matches("button") ? element.textContent : element.getAttribute("href");
        const name = [row?.dataset.row ?? row?.querySelector("a")?.href, element.tagName, element.id, label].join();
        counts.set(name, (counts.get(name) ?? 0) + 1);
        return [`${name},${counts.get(name)}`, element];
      });
  };

  /* Return a function that gives a region's replacement the same open details, scroll and focus. */
  const saveState = (region) => {
    const states = new Map(
      nameElements(region).map(([name, element]) => [
        name,
        {
          open: element.open,
          left: element.scrollLeft,
          top: element.scrollTop,
          focus: element === document.activeElement,
        },
      ]),
    );
    return () => {
      const pairs = nameElements(document.getElementById(region.id)).map(([name, element]) => [
        element,
        states.get(name) ?? {},
      ]);
      for (const [element, { open }] of pairs) if (open !== undefined) element.open = open;
      for (const [element, { left, top, focus }] of pairs) {
        if (left || top) element.scrollTo(left, top);
        if (focus) element.focus({ preventScroll: true });
      }
    };
  };

  const showStatus = (status) => {
    for (const element of all(document, "[data-poll-status]")) element.hidden = element.dataset.pollStatus !== status;
    if (status !== "live") return;
    for (const time of all(document, "[data-poll-status] time")) {
      time.dateTime = new Date().toISOString();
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
  htmx.on("htmx:beforeOnLoad", (event) => {
    isPollResponse = isPoll(event);
    isPaused = false;
    if (!isPollResponse) for (const id of lastMarkup.keys()) lastMarkup.set(id, ""); // A form may replace them.
    // A 401 leads to the sign-in page, which would lose unsent input.
    const isSignedOut = isPollResponse && event.detail.xhr.status === 401;
    if (isSignedOut && all(document, "main form[method=post]").some(hasEdits)) event.preventDefault();
  });
  // A form's response can replace the whole page, with other regions than it had before.
  htmx.on("htmx:afterSwap", ({ target, detail }) => {
    if (target.id !== "page") return;
    lastMarkup = readMarkup(new DOMParser().parseFromString(detail.xhr.responseText, "text/html"));
  });
  htmx.on("htmx:oobBeforeSwap", ({ detail }) => {
    if (!isPollResponse) return;
    const region = detail.target;
    const incoming = markup(detail.fragment.firstElementChild);
    const hasChanged = lastMarkup.has(region.id) && lastMarkup.get(region.id) !== incoming;
    detail.shouldSwap = hasChanged && !isInUse(region);
    isPaused ||= hasChanged && !detail.shouldSwap;
    if (!detail.shouldSwap) return;
    lastMarkup.set(region.id, incoming);
    restoreState = saveState(region);
  });
  htmx.on("htmx:oobAfterSwap", () => {
    document.dispatchEvent(new Event("restante:swapped"));
    restoreState?.();
    restoreState = undefined;
  });
  htmx.on("htmx:afterRequest", (event) => {
    if (!isPoll(event)) return;
    const { status } = event.detail.xhr;
    isStopped = status === 403; // Each denied request is written to the audit log.
    showStatus(
      {
        200: isPaused ? "paused" : "live",
        204: "unavailable",
        401: "signed-out",
        403: "unavailable",
        404: "unavailable",
      }[status] ?? "offline",
    );
  });
  document.addEventListener("DOMContentLoaded", () => showStatus("live"));
})();
