/* Suggestions for the search box, as an ARIA combobox. Without this script the box is a plain form. */
"use strict";
(() => {
  const DELAY_MS = 150;
  const input = document.getElementById("find");
  if (!input) return;
  const list = document.getElementById("suggestions");
  const status = document.getElementById("suggestion-count");
  let timer = 0;
  let pending;
  const options = () => [...list.querySelectorAll("[role=option]")];
  const activeOption = () => list.querySelector("[aria-selected=true]");
  const activate = (option) => {
    activeOption()?.removeAttribute("aria-selected");
    input.removeAttribute("aria-activedescendant");
    if (!option) return;
    option.setAttribute("aria-selected", "true");
    input.setAttribute("aria-activedescendant", option.id);
    option.scrollIntoView({ block: "nearest" });
  };
  const setOpen = (open) => {
    list.hidden = !open;
    input.setAttribute("aria-expanded", open);
    activate(null);
  };
  const cancel = () => {
    clearTimeout(timer);
    pending?.abort();
  };
  const load = async () => {
    pending = new AbortController();
    try {
      const url = `${list.dataset.url}?${new URLSearchParams({ q: input.value })}`;
      const response = await fetch(url, {
        signal: pending.signal,
        redirect: "error",
        headers: { "HX-Request": "true" },
      });
      if (!response.ok) return setOpen(false);
      list.innerHTML = await response.text(); // The server has escaped it.
      status.textContent = `Suggestions: ${options().length - 1}`;
      setOpen(true);
    } catch (error) {
      if (error.name !== "AbortError") setOpen(false); // The form still works.
    }
  };

  for (const [name, value] of Object.entries({
    role: "combobox",
    "aria-autocomplete": "list",
    "aria-controls": list.id,
  })) {
    input.setAttribute(name, value);
  }
  setOpen(false);
  input.addEventListener("input", () => {
    cancel();
    activate(null);
    if (input.value.trim().length < 2) setOpen(false);
    else timer = setTimeout(load, DELAY_MS);
  });
  input.addEventListener("keydown", (event) => {
    if (list.hidden || event.isComposing) return;
    const all = [null, ...options()];
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) activate(all.at((all.indexOf(activeOption()) + step) % all.length));
    else if (event.key === "Enter" && activeOption()) activeOption().click();
    else if (event.key === "Escape") {
      cancel();
      setOpen(false);
    } else return;
    event.preventDefault();
    event.stopPropagation();
  });
  input.addEventListener("blur", () => {
    cancel();
    setOpen(false);
  });
  list.addEventListener("mousedown", (event) => event.preventDefault()); // Keep the focus in the box.
})();
