/* The scope matrix. Clicking a cell opens an editor, and the side panel collects the changes.
   Nothing is saved until the form is submitted. */
"use strict";
(() => {
  const form = document.getElementById("changes");
  const editor = document.getElementById("editor");
  if (!form || !editor || !editor.showPopover) return; // Cells then link to a plain form.
  const BADGE_LABELS = { read: "read", claim: "claim", publish: "publish", memory: "memory", callback: "webhook", peer_memory: "peer" };
  const VERBS = Object.keys(BADGE_LABELS);
  const checkboxes = [...editor.querySelectorAll("input")];
  const presetSelect = document.getElementById("set");
  const changes = new Map(); // "agt_….agent:p:verb" → {sign, cell, verb}
  let openCell = null;

  const hasVerb = (cell, verb, source) => cell.dataset[source].split(" ").includes(verb);
  const changeKey = (cell, verb) => `${cell.dataset.agent}.agent:${cell.dataset.project}:${verb}`;
  const willBeGranted = (cell, verb) => hasVerb(cell, verb, "granted") !== changes.has(changeKey(cell, verb));

  const renderCell = (cell) => {
    const labels = [];
    [...cell.lastElementChild.children].forEach((badge, index) => {
      const verb = VERBS[index];
      const change = changes.get(changeKey(cell, verb));
      const kind = change ? (change.sign === "+" ? "added" : "removed")
        : hasVerb(cell, verb, "granted") ? "on" : hasVerb(cell, verb, "inherited") ? "through" : "";
      badge.textContent = kind ? BADGE_LABELS[verb] : "";
      if (kind) badge.className = kind; else badge.removeAttribute("class");
      if (kind) labels.push({ added: `${verb} will be added`, removed: `${verb} will be removed`, through: `${verb} inherited from *` }[kind] || verb);
    });
    const where = cell.dataset.project === "*" ? "all projects" : cell.dataset.project;
    cell.firstElementChild.textContent = `${cell.dataset.name} in ${where}: ${labels.join(", ") || "no scopes"}`;
  };

  const renderSummary = () => {
    const count = changes.size;
    const inputs = document.getElementById("change-inputs");
    inputs.replaceChildren(...[...changes].map(([name, { sign }]) => {
      const field = document.createElement("input");
      Object.assign(field, { type: "hidden", name: "change", value: sign + name });
      return field;
    }));
    form.hidden = !count;
    const label = `${count} change${count === 1 ? "" : "s"}`;
    document.getElementById("count").textContent = `${label}, not applied yet`;
    document.getElementById("apply").textContent = `Apply ${label}`;
    if (count) htmx.trigger(form, "changes-updated"); else document.getElementById("change-list").replaceChildren();
  };

  const setVerb = (cell, verb, granted) => {
    if (willBeGranted(cell, verb) === granted) return;
    const name = changeKey(cell, verb);
    if (changes.has(name)) changes.delete(name);
    else changes.set(name, { sign: granted ? "+" : "-", cell, verb });
  };

  const renderEditor = () => {
    for (const checkbox of checkboxes) {
      const change = changes.get(changeKey(openCell, checkbox.value));
      checkbox.checked = willBeGranted(openCell, checkbox.value);
      const hint = checkbox.parentElement.querySelector("b");
      hint.className = change ? (change.sign === "+" ? "completed" : "quarantined") : "";
      hint.textContent = change ? (change.sign === "+" ? "added" : "removed")
        : hasVerb(openCell, checkbox.value, "inherited") ? "inherited from *" : "";
    }
    const verbs = VERBS.filter((verb) => willBeGranted(openCell, verb)).join(" ");
    presetSelect.value = [...presetSelect.options].some((option) => option.value === verbs) ? verbs : "-";
  };
  const placeEditor = () => {
    const rect = openCell.getBoundingClientRect();
    const below = rect.bottom + editor.offsetHeight + 8 < innerHeight;
    editor.style.top = `${below ? rect.bottom + 4 : Math.max(8, rect.top - editor.offsetHeight - 4)}px`;
    editor.style.left = `${Math.max(8, Math.min(rect.left, innerWidth - editor.offsetWidth - 8))}px`;
  };
  const render = () => { renderCell(openCell); renderEditor(); renderSummary(); placeEditor(); };

  document.querySelector(".matrix").addEventListener("click", (event) => {
    const cell = event.target.closest("a.cell");
    if (!cell || event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    openCell = cell;
    document.getElementById("editor-title").textContent = `${cell.dataset.name} in ${cell.dataset.project === "*" ? "all projects" : cell.dataset.project}`;
    renderEditor();
    editor.showPopover();
    placeEditor();
    checkboxes[0].focus();
  });
  editor.addEventListener("change", (event) => {
    if (event.target === presetSelect) {
      if (presetSelect.value === "-") return;
      for (const verb of VERBS) setVerb(openCell, verb, presetSelect.value.split(" ").includes(verb));
    } else setVerb(openCell, event.target.value, event.target.checked);
    render();
  });
  editor.addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    const checkbox = event.target !== presetSelect && checkboxes.find((input) => input.dataset.key === event.key);
    if (checkbox) { event.preventDefault(); checkbox.click(); checkbox.focus(); }
    if (event.key === "Enter" && event.target !== presetSelect) { event.preventDefault(); editor.hidePopover(); }
    if (event.key !== "Escape") event.stopPropagation();
  });
  editor.addEventListener("toggle", (event) => {
    if (event.newState === "closed") openCell?.focus({ preventScroll: true });
  });

  const discardChanges = (names) => {
    for (const name of names) {
      const { cell } = changes.get(name);
      changes.delete(name);
      renderCell(cell);
    }
    renderSummary();
    (form.hidden ? openCell : document.getElementById("count")).focus();
  };
  form.addEventListener("click", (event) => {
    const undo = event.target.closest("[data-undo]");
    if (undo) discardChanges([undo.dataset.undo.slice(1)].filter((name) => changes.has(name)));
  });
  document.getElementById("drop").addEventListener("click", () => discardChanges([...changes.keys()]));
  let isRedirected = false;
  // The changes are still unsaved if the response is an error.
  form.addEventListener("htmx:beforeOnLoad", ({ detail }) => {
    isRedirected = detail.xhr.getResponseHeader("HX-Redirect") !== null;
  });
  addEventListener("beforeunload", (event) => { if (changes.size && form.isConnected && !isRedirected) event.preventDefault(); });
})();
