/* On a phone, a row of tabs or counts scrolls sideways. Start with its current link in the middle. */
"use strict";
for (const link of document.querySelectorAll("[data-scroll-to-current] > [aria-current]")) {
  const row = link.parentElement;
  const offset = link.getBoundingClientRect().left - row.getBoundingClientRect().left;
  row.scrollLeft += offset - (row.clientWidth - link.offsetWidth) / 2;
}
