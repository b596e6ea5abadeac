/* Row selection: "select all", and actions that are disabled until a row is selected. */
"use strict";
(() => {
  const rowBoxes = (form) => [...form.querySelectorAll("tbody input.pick")];
  const render = () => {
    for (const form of document.querySelectorAll("[data-selection]")) {
      const boxes = rowBoxes(form);
      const count = boxes.filter((box) => box.checked).length;
      for (const all of form.querySelectorAll("[data-select-all]")) {
        all.hidden = false;
        all.disabled = !boxes.length;
        all.checked = count > 0 && count === boxes.length;
        all.indeterminate = count > 0 && count < boxes.length;
      }
      form.querySelectorAll(".selection-bar > button").forEach((button) => {
        button.disabled = !count;
      });
    }
  };
  document.addEventListener("change", ({ target }) => {
    if (target.matches("[data-select-all]"))
      rowBoxes(target.form).forEach((box) => {
        box.checked = target.checked;
      });
    if (target.matches(".pick")) render();
  });
  document.addEventListener("restante:swapped", render);
  render();
})();
