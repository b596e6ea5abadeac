/* Lets a search go on by itself, until its page is full or its list ends. Each step requests the
   link #next-step, and the response has the elements of the page that can change. */
"use strict";
(() => {
  if (!document.getElementById("search-progress")) return;

  const TIMEOUT_MS = 15000;
  const { track, patch, getSource } = window.restantePatch;
  const layout = document.querySelector(".layout");
  if (!getSource(layout)) track(layout);
  const findLink = () => document.getElementById("next-step");
  let isSearching = false;
  let isStopped = false;

  const setSearching = (value) => {
    isSearching = value;
    if (!findLink()) return;
    findLink().hidden = value;
    document.getElementById("stop-search").hidden = !value;
  };

  const loadStep = async (url) => {
    const response = await fetch(url, {
      signal: AbortSignal.timeout(TIMEOUT_MS),
      redirect: "error",
      headers: { "HX-Request": "true", "HX-Trigger": "search-step" },
    });
    if (!response.ok) throw new Error(`The search step returned ${response.status}.`);
    return new DOMParser().parseFromString(await response.text(), "text/html").body;
  };

  const showStep = (newer) => {
    for (const element of newer.children) patch(document.getElementById(element.id), element, []);
    document.dispatchEvent(new Event("restante:swapped"));
    document.dispatchEvent(new Event("restante:render-times"));
  };

  const stop = () => {
    isStopped = true;
    setSearching(false);
  };

  const search = async () => {
    if (isStopped || isSearching) return;
    try {
      while (findLink()) {
        setSearching(true);
        const newer = await loadStep(findLink().href);
        if (isStopped) return;
        showStep(newer);
      }
      setSearching(false);
    } catch {
      stop(); // The link is shown again. It resumes the search, or leads to the page of the error.
    }
  };

  document.addEventListener("click", ({ target }) => {
    if (target.id !== "stop-search") return;
    stop();
    findLink().focus();
  });
  // A poll would set the search back, because its response has the state of its request.
  htmx.on("htmx:confirm", (event) => {
    if (event.target.id === "poll" && isSearching) event.preventDefault();
  });
  htmx.on("htmx:configRequest", (event) => {
    if (event.target.id !== "poll") return;
    const url = new URL(event.detail.path, location);
    const token = document.getElementById("search-progress")?.dataset.token;
    if (token) url.searchParams.set("progress", token);
    else url.searchParams.delete("progress");
    event.detail.path = url.pathname + url.search;
  });
  // A poll leaves steps to take if many events have arrived, or if a match has left the list.
  document.addEventListener("restante:swapped", search);
  search();
})();
