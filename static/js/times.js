/* Renders timestamps in UTC or in the browser's time zone. */
"use strict";
(() => {
  const STORAGE_KEY = "restante-times";
  const zoneSwitch = document.querySelector(".times");
  const useLocalTime = () => localStorage.getItem(STORAGE_KEY) === "local";
  const pad = (number) => String(number).padStart(2, "0");
  const formatOffset = (instant) => {
    const minutes = -instant.getTimezoneOffset();
    const size = Math.abs(minutes);
    return `UTC${minutes < 0 ? "−" : "+"}${Math.floor(size / 60)}${size % 60 ? `:${pad(size % 60)}` : ""}`;
  };
  const MONTHS = "Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec".split(" ");
  const dateParts = (instant, utc) =>
    utc
      ? [
          instant.getUTCFullYear(),
          instant.getUTCDate(),
          MONTHS[instant.getUTCMonth()],
          instant.getUTCHours(),
          instant.getUTCMinutes(),
          instant.getUTCSeconds(),
        ]
      : [
          instant.getFullYear(),
          instant.getDate(),
          MONTHS[instant.getMonth()],
          instant.getHours(),
          instant.getMinutes(),
          instant.getSeconds(),
        ];
  const formatTime = (instant, format, utc) => {
    const [year, day, name, hours, minutes, second] = dateParts(instant, utc);
    const short = `${pad(hours)}:${pad(minutes)}`;
    const seconds = `${short}:${pad(second)}`;
    const precise = `${seconds}.${String(instant.getMilliseconds()).padStart(3, "0")}`;
    const date = `${day} ${name} ${year}`;
    const formats = {
      clock: short,
      seconds,
      precise,
      date,
      day: `${day} ${name}`,
      minute: `${day} ${name} ${short}`,
      full: `${date} ${seconds}`,
      exact: `${date} ${precise}`,
    };
    return formats[format] ?? `${day}\u00a0${name}, ${short}\u00a0${utc ? "UTC" : formatOffset(instant)}`;
  };
  const render = () => {
    const utc = !useLocalTime();
    for (const time of document.querySelectorAll("[data-format]")) {
      const instant = new Date(time.getAttribute("datetime"));
      if (Number.isNaN(instant.getTime())) continue;
      const text = formatTime(instant, time.dataset.format, utc);
      if (time.textContent !== text) time.textContent = text;
    }
    const zone = utc ? "UTC" : "local";
    for (const element of document.querySelectorAll("[data-zone]")) {
      if (element.textContent !== zone) element.textContent = zone;
    }
    for (const button of document.querySelectorAll(".times button")) {
      button.setAttribute("aria-pressed", String((button.value === "local") === !utc));
    }
  };
  const setZone = (value) => {
    localStorage.setItem(STORAGE_KEY, value);
    document.dispatchEvent(new Event("restante:render-times"));
  };
  window.restanteTimes = {
    isLocal: useLocalTime,
    format: (instant, format) => formatTime(instant, format, !useLocalTime()),
  };
  zoneSwitch?.addEventListener("click", (event) => {
    const button = event.target.closest("button");
    if (button) setZone(button.value);
  });
  if (zoneSwitch) zoneSwitch.hidden = false;
  document.addEventListener("restante:render-times", render);
  document.addEventListener("restante:toggle-time-zone", () => setZone(useLocalTime() ? "utc" : "local"));
  if (useLocalTime()) render();
})();

// A default neither replaces what the member has typed nor counts as an edit.
for (const input of document.querySelectorAll("input[data-local-zone]")) {
  input.defaultValue = Intl.DateTimeFormat().resolvedOptions().timeZone;
}
