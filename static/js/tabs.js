/* On a phone, a row of tabs, counts or choices scrolls sideways. Start with its current item in the middle. */
"use strict";
for (const row of document.querySelectorAll("[data-scroll-to-current]")) {
  const current = row.querySelector("[aria-current], :checked");
  if (!current) continue;
  const offset = current.getBoundingClientRect().left - row.getBoundingClientRect().left;
  row.scrollLeft += offset - (row.clientWidth - current.offsetWidth) / 2;
}
