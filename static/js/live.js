/* Live updates. One SSE stream per browser reports changed topics, and one request reloads the idle
   regions that list them in data-live. Without the stream, each page polls. A region with data-poll
   expects a change at any moment, so its topic is reloaded on a short timer. */
"use strict";
(() => {
  const MIN_INTERVAL_MS = 5000;
  const RETRY_MS = 10000;
  const POLL_MS = 1500;
  const page = document.querySelector("main[data-url]");
  if (!page) return;
  const liveIndicator = document.getElementById("live");
  const offlineBanner = document.getElementById("disconnected");
  const channel = new BroadcastChannel("restante-live");
  const staleTopics = new Set();
  let fetching = false;
  let timer = 0;
  let lastUpdateAt = Date.now();
  let connected; // Undefined until the first message.
  let failing = false;

  /* Page state */
  const liveRegions = () => [...document.querySelectorAll("[data-live][id]")];
  const renderStatus = () => {
    liveIndicator.hidden = !connected || failing;
    offlineBanner.hidden = connected !== false && !failing;
    for (const time of document.querySelectorAll("#live time, #disconnected time")) {
      time.dateTime = new Date(lastUpdateAt).toISOString();
      time.dataset.format = "seconds";
    }
    document.dispatchEvent(new Event("restante:render-times"));
  };
  const hasEdits = (region) => [...region.querySelectorAll("input, textarea")].some(
    (element) => (element.checked ?? false) !== (element.defaultChecked ?? false) || element.value !== element.defaultValue);
  const isInUse = (region) => {
    const focus = document.activeElement;
    const selected = document.getSelection();
    return (
      hasEdits(region) ||
      region.matches(":hover:not([data-refresh-on-hover], [data-rows])") ||
      region.querySelector("details[open]:not(.json-tree *), dialog[open]") !== null ||
      (region.contains(focus) && (focus.matches("input, textarea, select") || !focusKey(focus))) ||
      (!selected.isCollapsed && region.contains(selected.anchorNode))
    );
  };
  const rowsIn = (region) => [...region.querySelectorAll("tbody tr, li[data-row]")];
  const rowKey = (row) => row.dataset.row || (row.querySelector("a[href]") || row).getAttribute("href");
  const rowKeys = (region) => rowsIn(region).map(rowKey);

  /* Fetching */
  const refresh = () => {
    timer = 0;
    if (document.hidden || fetching || !staleTopics.size) return;
    const stale = liveRegions().filter((region) => region.dataset.live.split(" ").some((topic) => staleTopics.has(topic)));
    staleTopics.clear();
    if (!stale.length) return;
    fetching = true;
    // The htmx:afterRequest handler reports failures.
    const selector = `#${stale.map((region) => region.id).join(",#")}`;
    htmx.ajax("GET", page.dataset.url, {
      source: page, target: page, swap: "none", selectOOB: selector, headers: { "Restante-Live": "1" },
    }).catch(() => {}).finally(() => { fetching = false; lastFetchAt = Date.now(); if (staleTopics.size) scheduleRefresh(); });
  };
  let lastFetchAt = Date.now();
  const scheduleRefresh = () => {
    if (timer || fetching || document.hidden) return;
    timer = setTimeout(refresh, Math.max(0, lastFetchAt + MIN_INTERVAL_MS - Date.now()) + Math.random() * 500);
  };
  const markStale = (topics) => { topics.forEach((topic) => staleTopics.add(topic)); scheduleRefresh(); };
  const markAllStale = () => markStale(liveRegions().flatMap((region) => region.dataset.live.split(" ")));

  /* Swapping */
  const singular = (noun) => noun.replace(/ies$/, "y").replace(/xes$/, "x").replace(/s$/, "");
  const offerUpdate = (region, incoming, added) => {
    region.querySelector(".newer")?.remove();
    const button = document.createElement("button");
    button.type = "button";
    button.className = "newer";
    const noun = region.dataset.rows || "rows";
    button.textContent = added ? `Show ${added} new ${added === 1 ? singular(noun) : noun}` : "Refresh list";
    button.addEventListener("click", () => { replaceRegion(region, incoming); });
    (region.querySelector("div.panel") ?? region).prepend(button);
  };
  const replaceRegion = (region, incoming) => {
    const next = document.importNode(incoming, true);
    next.removeAttribute("hx-swap-oob");
    region.replaceWith(next);
    htmx.process(next);
    afterSwap(next);
  };
  // Update the visible rows in place, without adding, removing or reordering any.
  const updateRows = (region, incoming) => {
    const next = new Map(rowsIn(incoming).map((row) => [rowKey(row), row]));
    for (const row of rowsIn(region)) {
      const latest = next.get(rowKey(row));
      if (latest && !row.contains(document.activeElement)) row.replaceWith(document.importNode(latest, true));
    }
    afterSwap(region);
  };
  // Make a feed match the incoming one. Unchanged items stay, with their folds, selection and focus.
  const updateFeed = (region, incoming) => {
    const version = (item) => `${item.dataset.row} ${item.dataset.version}`;
    const wanted = new Set([...incoming.children].map(version));
    for (const item of [...region.children]) if (!wanted.has(version(item))) item.remove();
    let next = region.firstElementChild;
    for (const item of incoming.children) {
      if (next && version(next) === version(item)) next = next.nextElementSibling;
      else region.insertBefore(document.importNode(item, true), next);
    }
    afterSwap(region);
  };
  const afterSwap = (region) => {
    for (const stat of region.querySelectorAll("[data-stat]")) {
      const before = statValues.get(stat.dataset.stat);
      if (before !== undefined && before !== stat.textContent) stat.classList.add("changed");
    }
    recordStats(region);
    document.dispatchEvent(new Event("restante:swapped"));
    document.dispatchEvent(new Event("restante:render-times"));
  };
  const statValues = new Map();
  const recordStats = (region) => region.querySelectorAll("[data-stat]")
    .forEach((stat) => statValues.set(stat.dataset.stat, stat.textContent));
  const focusKey = (element) => element.id || element.getAttribute("href") || element.getAttribute("name");
  let focused = null;

  document.addEventListener("htmx:oobBeforeSwap", (event) => {
    const { target: region, fragment } = event.detail;
    const incoming = fragment.nodeType === Node.ELEMENT_NODE ? fragment : fragment.firstElementChild;
    if (!incoming || !region.dataset.live) return;
    if (region.hasAttribute("data-feed")) {
      updateFeed(region, incoming);
      event.detail.shouldSwap = false;
      return;
    }
    if (region.hasAttribute("data-rows")) {
      const oldKeys = rowKeys(region);
      const newKeys = rowKeys(incoming);
      if (oldKeys.length && oldKeys.join("\n") !== newKeys.join("\n")) { // An empty list is replaced at once.
        if (!isInUse(region)) updateRows(region, incoming);
        offerUpdate(region, incoming.cloneNode(true), newKeys.filter((row) => !oldKeys.includes(row)).length);
        event.detail.shouldSwap = false;
        return;
      }
    }
    if (incoming.dataset.poll && region.dataset.poll && region.innerHTML === incoming.innerHTML) { // Screen readers would repeat it.
      event.detail.shouldSwap = false;
      return;
    }
    if (isInUse(region)) {
      event.detail.shouldSwap = false;
      region.dataset.live.split(" ").forEach((topic) => staleTopics.add(topic));
      return;
    }
    focused = region.contains(document.activeElement) ? { region: region.id, name: focusKey(document.activeElement) } : null;
  });
  document.addEventListener("htmx:oobAfterSwap", (event) => {
    const id = event.detail.target.id;
    const region = id && document.getElementById(id);
    if (!region) return;
    afterSwap(region);
    if (focused?.region === id && focused.name) {
      [...region.querySelectorAll("a[href], button, summary, [id]")]
        .find((element) => focusKey(element) === focused.name)?.focus({ preventScroll: true });
    }
    focused = null;
  });
  // If the session ends during a refresh, stay on a page with unsent input. Submitting it leads to sign-in.
  document.addEventListener("htmx:beforeOnLoad", (event) => {
    if (event.detail.elt !== page || event.detail.xhr.status !== 401) return;
    if ([...page.querySelectorAll("form[method=post]")].some(hasEdits)) event.preventDefault();
  });
  document.addEventListener("htmx:afterRequest", (event) => {
    failing = !event.detail.successful;
    if (!failing) lastUpdateAt = Date.now();
    renderStatus();
  });

  /* The tab that holds the lock opens the stream and relays it to the other tabs. */
  const broadcast = (message) => { channel.postMessage(message); onMessage({ data: message }); };
  const onMessage = ({ data }) => {
    if (data.topics) { lastUpdateAt = Date.now(); markStale(data.topics); }
    if (data.connected !== undefined && data.connected !== connected) {
      const reconnected = connected === false;
      connected = data.connected;
      renderStatus();
      if (reconnected || !connected) markAllStale(); // Catch up, or detect an ended session.
    } else if (data.heartbeat) { lastUpdateAt = Date.now(); renderStatus(); }
    if (data.statusRequest && isLeader) channel.postMessage({ connected: streamOpen });
  };
  let isLeader = false;
  let streamOpen;
  const becomeLeader = () => new Promise(() => {
    isLeader = true;
    let watchdog = 0;
    let heartbeatSeconds = 30;
    const setConnected = (value) => { streamOpen = value; broadcast({ connected: value, heartbeat: value }); };
    const connect = () => {
      const source = new EventSource("/live");
      const reconnect = (delay) => { source.close(); clearTimeout(watchdog); setTimeout(connect, delay); };
      const resetWatchdog = () => {
        clearTimeout(watchdog);
        watchdog = setTimeout(() => { setConnected(false); reconnect(0); }, heartbeatSeconds * 2500);
      };
      source.addEventListener("ready", (event) => { heartbeatSeconds = JSON.parse(event.data).heartbeat_seconds; resetWatchdog(); setConnected(true); });
      source.addEventListener("heartbeat", () => { resetWatchdog(); broadcast({ heartbeat: true }); });
      source.addEventListener("changed", (event) => { resetWatchdog(); broadcast(JSON.parse(event.data)); });
      source.addEventListener("reconnect", (event) => reconnect(JSON.parse(event.data).retry_after_ms));
      source.addEventListener("revoked", () => { setConnected(false); reconnect(RETRY_MS); });
      source.onerror = () => { setConnected(false); if (source.readyState === EventSource.CLOSED) reconnect(RETRY_MS); };
      resetWatchdog();
    };
    connect();
  });
  channel.onmessage = onMessage;
  if (navigator.locks) navigator.locks.request("restante-live", becomeLeader);
  else becomeLeader();
  channel.postMessage({ statusRequest: true });
  setInterval(() => {
    if (connected === undefined) onMessage({ data: { connected: false } });
    if (!connected || failing) markAllStale();
    else if (staleTopics.size) scheduleRefresh();
  }, RETRY_MS);
  setInterval(() => {
    const topic = document.querySelector("[data-poll]")?.dataset.poll;
    if (!topic || failing) return;
    staleTopics.add(topic);
    clearTimeout(timer);
    refresh();
  }, POLL_MS);
  document.addEventListener("visibilitychange", scheduleRefresh);
  document.addEventListener("pointerout", () => { if (staleTopics.size) scheduleRefresh(); });
  addEventListener("pageshow", (event) => { if (event.persisted) location.reload(); });
  liveRegions().forEach(recordStats);
  renderStatus();
})();
