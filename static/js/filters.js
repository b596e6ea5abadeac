/* Filter bars: apply a suggestion at once, keep URLs short, and open the chips' menus.
   A click or focus elsewhere closes any menu that has a popover. */
"use strict";
(() => {
  const inBar = (event, selector) => event.target.closest?.("[data-filters]") && event.target.matches(selector);
  const closeMenus = (except) =>
    document.querySelectorAll("details[open]:has(> .popover)").forEach((menu) => {
      if (!menu.contains(except)) menu.open = false;
    });

  document.addEventListener("input", (event) => {
    if (!inBar(event, "input[type=search]")) return;
    // Typing has an input type. Choosing a suggestion and the clear button have none.
    if (!event.inputType || event.inputType === "insertReplacementText") {
      const { value, list, form } = event.target;
      if (!value || [...(list?.options ?? [])].some((option) => option.value === value)) form.requestSubmit();
    }
  });
  document.addEventListener("submit", (event) => {
    if (!inBar(event, "form")) return;
    for (const input of event.target.querySelectorAll("input[type=search]")) {
      if (input.value !== input.defaultValue) input.value = input.value.trim();
    }
  });
  document.addEventListener(
    "formdata",
    (event) => {
      if (!inBar(event, "form")) return;
      for (const [name, value] of [...event.formData]) if (value === "") event.formData.delete(name);
      if (event.formData.has("since") || event.formData.has("until")) event.formData.delete("hours");
    },
    true,
  );
  document.addEventListener(
    "toggle",
    (event) => {
      if (!inBar(event, "details[open]")) return;
      const popover = event.target.querySelector(".popover");
      if (popover.getBoundingClientRect().right > document.documentElement.clientWidth)
        popover.classList.add("flipped");
      popover.querySelector("input[type=search]")?.focus();
    },
    true,
  );
  document.addEventListener("click", (event) => closeMenus(event.target));
  document.addEventListener("focusin", (event) => closeMenus(event.target));
})();
