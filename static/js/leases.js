/* Lease countdowns. They start from the server's remaining time, so clock skew has no effect. */
"use strict";
(() => {
  const deadlines = new WeakMap();
  const formatDuration = (seconds) => {
    const units = [
      [86400, "d"],
      [3600, "h"],
      [60, "min"],
      [1, "s"],
    ];
    const first = units.findIndex(([size]) => seconds >= size);
    if (first < 0) return "0\u00a0s";
    const [size, unit] = units[first];
    const next = units[first + 1];
    const rest = next ? Math.floor((seconds % size) / next[0]) : 0;
    return `${Math.floor(seconds / size)}\u00a0${unit}${rest ? `\u00a0${rest}\u00a0${next[1]}` : ""}`;
  };
  const update = () => {
    for (const lease of document.querySelectorAll("[data-remaining]")) {
      const version = `${lease.dateTime} ${lease.dataset.remaining}`; // A live update changes these.
      if (deadlines.get(lease)?.version !== version) {
        deadlines.set(lease, { version, at: Date.now() + lease.dataset.remaining * 1000 });
      }
      const remaining = Math.max(0, Math.round((deadlines.get(lease).at - Date.now()) / 1000));
      const text = formatDuration(remaining);
      if (lease.textContent !== text) lease.textContent = text;
      lease.classList.toggle("expiring", remaining < lease.dataset.duration * 0.2);
    }
  };
  update();
  setInterval(update, 1000);
  document.addEventListener("restante:swapped", update);
})();
