/* A tap that opens a question must not answer it if it is repeated, however much later. So the
   answer's buttons never appear where the last tapped link or button was, but above or below it.
   The script is not deferred, because a slow page is visible before it has loaded. */
"use strict";
(() => {
  const STORAGE_KEY = "restante-last-tap";
  /* A finger can miss its last place by this many pixels. */
  const SLIP = 12;
  const HEADER_HEIGHT = 48;
  const BUTTONS = ".answer button:not(details:not([open]) *)";
  // The properties are on the root element, because a poll would remove them from the form.
  const { style } = document.documentElement;

  /* Return an element's place on the screen. An on-screen keyboard shifts the visual viewport. */
  const locate = (element) => {
    const { top, bottom } = element.getBoundingClientRect();
    return { top: top - visualViewport.offsetTop, bottom: bottom - visualViewport.offsetTop };
  };

  const locateButtons = () => [...document.querySelectorAll(BUTTONS)].map(locate).filter((box) => box.bottom > box.top);

  /* Move the buttons up, where they stay within reach. If that hides the heading, move them down. */
  const keepClear = (place) => {
    const covers = (box) => box.top < place.bottom + SLIP && box.bottom > place.top - SLIP;
    const isCovered = () => locateButtons().some(covers);
    const measureRise = () => locateButtons().at(-1).bottom - place.top + 2 * SLIP;
    if (!isCovered()) return;
    const start = scrollY;
    style.setProperty("--space-below", `${measureRise()}px`);
    if (isCovered()) scrollBy(0, measureRise());
    if (!isCovered() && locate(document.querySelector("h1")).top >= HEADER_HEIGHT) return;
    style.removeProperty("--space-below");
    scrollTo(0, start);
    for (let space = SLIP; isCovered() && space < 2 * innerHeight; space += SLIP) {
      style.setProperty("--space-above", `${space}px`);
    }
  };

  addEventListener("click", (event) => {
    const control = event.target.closest?.(".questions a, .answer button");
    if (!control) return;
    if (control.form && document.readyState === "loading") event.preventDefault();
    else sessionStorage.setItem(STORAGE_KEY, JSON.stringify(locate(control)));
  });
  document.addEventListener(
    "readystatechange",
    () => {
      const place = JSON.parse(sessionStorage.getItem(STORAGE_KEY));
      if (place) keepClear(place);
    },
    { once: true },
  );
})();
