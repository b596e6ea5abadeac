/* Draws the table of each chart panel with uPlot (see templates/console/charts/_panel.html).
   Live updates change only the table. Its plot then reads the new data, and is rebuilt if the lines differ.
   All charts of a page share one cursor and one zoom, which is kept in the URL's fragment. */
"use strict";
(() => {
  const MINUTE = 60,
    DAY = 86400;
  const TIME_STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 180, 240, 360, 720]
    .map((n) => n * MINUTE)
    .concat([1, 2, 5, 7, 14].map((n) => n * DAY));
  const COUNT_STEPS = Array.from({ length: 12 }, (_, power) => [1, 2, 5].map((n) => n * 10 ** power)).flat();
  const MAX_LATENCY_TICKS = 9;
  const MIN_DRAG_PIXELS = 8;
  const FONT = `11px ${getComputedStyle(document.body).fontFamily}`;
  const HELP = "Left and right arrow keys read values. Plus and minus zoom, and 0 resets the zoom.";
  const times = window.restanteTimes;
  let charts = [];
  let zoom = /^#zoom=(\d+)-(\d+)$/.exec(location.hash)?.slice(1).map(Number) ?? null;

  /* Formatting */
  const create = (tag, properties, ...children) => {
    const element = Object.assign(document.createElement(tag), properties);
    element.append(...children);
    return element;
  };
  const formatTime = (seconds, format) => times.format(new Date(seconds * 1000), format);
  const formatCount = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 2 }).format;
  const formatTimeTick = (seconds) => {
    const clock = formatTime(seconds, "clock");
    return clock === "00:00" ? formatTime(seconds, "day") : clock;
  };

  /* Data */
  const toSeconds = (text) => Date.parse(text) / 1000;
  const readTable = (table) => {
    const rows = [...table.tBodies[0].rows].reverse();
    const { start, step, now } = table.dataset;
    const columns = [...table.tHead.rows[0].cells].map((_, column) =>
      rows.map((row, index) => {
        if (!column) return toSeconds(start) + index * step;
        const { dataset, textContent } = row.cells[column];
        const value = Number(dataset.value ?? textContent.replaceAll(",", ""));
        return Number.isNaN(value) ? null : value;
      }),
    );
    // A latency's value is the number of its bucket, and its text is the bucket's range.
    const labels = new Map(
      [...table.querySelectorAll("[data-value]")].map((cell) => [Number(cell.dataset.value), cell.textContent]),
    );
    return { rows, columns, labels, step: Number(step), now: toSeconds(now) };
  };

  class Chart {
    constructor(panel) {
      this.panel = panel;
      this.kind = panel.dataset.chart;
      this.host = panel.querySelector(".plot");
      this.hiddenLines = new Set();
      this.tooltip = create("div", { className: "tooltip", hidden: true });
      this.announcer = create("p", { className: "sr-only", ariaLive: "polite" });
      this.host.append(this.tooltip, this.announcer);
      Object.assign(this.host, { tabIndex: 0, role: "application", ariaRoleDescription: "chart" });
      this.host.ariaLabel = `${panel.querySelector("h2").textContent}. ${HELP}`;
      this.host.addEventListener("keydown", (event) => this.onKey(event));
      this.host.addEventListener("blur", () => setCursor(null));
      panel.addEventListener("click", (event) => this.onClick(event.target.closest("button")));
      new ResizeObserver(() => {
        if (this.host.clientWidth) this.plot?.setSize(this.size);
      }).observe(this.host);
    }

    get size() {
      return { width: this.host.clientWidth, height: this.host.clientHeight };
    }
    get times() {
      return this.data.columns[0];
    }
    get legend() {
      return [...this.panel.querySelectorAll(".legend button")];
    }
    button(name) {
      return this.panel.querySelector(`.tools [name=${name}]`);
    }

    /* Read the table, which a live update may have changed. */
    update() {
      const table = this.panel.querySelector("table");
      this.button("view").hidden = !table;
      const lineNames = this.legend.map(({ name }) => name).join();
      if (lineNames !== this.lineNames) {
        this.plot?.destroy();
        this.plot = null;
        this.lineNames = lineNames;
      }
      if (!table) {
        this.button("reset").hidden = true;
        return;
      }
      this.data = readTable(table);
      this.renderRowTimes();
      this.renderLegend();
      this.readTheme();
      this.plot ??= this.createPlot();
      this.render();
    }

    /* A canvas cannot use CSS variables, so take the computed colours from elements. */
    readTheme() {
      const panel = getComputedStyle(this.panel);
      this.theme = {
        background: panel.backgroundColor,
        grid: panel.borderTopColor,
        text: getComputedStyle(this.panel.querySelector(".tools")).color,
        lines: this.legend.map((button) => {
          const { color, strokeDasharray } = getComputedStyle(button.querySelector("svg"));
          return { color, dashes: (strokeDasharray.match(/[\d.]+/g) ?? []).map((n) => n * devicePixelRatio) };
        }),
      };
    }

    renderRowTimes() {
      this.data.rows.forEach((row, index) => {
        const text = formatTime(this.times[index], "minute");
        if (row.cells[0].textContent !== text) row.cells[0].textContent = text;
      });
    }

    renderLegend() {
      for (const button of this.legend) {
        button.disabled = false;
        button.ariaPressed = String(!this.hiddenLines.has(button.name));
      }
    }

    render() {
      if (!this.plot) return;
      this.plot.setData(this.data.columns);
      this.button("reset").hidden = !this.isZoomed;
    }

    get isZoomed() {
      return zoom !== null && zoom[0] < zoom[1] && zoom[0] < this.times.at(-1) && zoom[1] > this.times[0];
    }
    get timeRange() {
      const [first, last] = [this.times[0], this.times.at(-1)];
      return this.isZoomed
        ? [Math.max(zoom[0], first), Math.min(zoom[1], last)]
        : [first, Math.max(last, first + this.data.step)];
    }

    /* Return the latency buckets that occur, without those whose labels would overlap. */
    chooseLatencyTicks() {
      const buckets = [...this.data.labels.keys()].sort((a, b) => a - b);
      const distance = (buckets.at(-1) - buckets[0] + 1) / MAX_LATENCY_TICKS;
      const ticks = [buckets.pop()];
      for (const bucket of buckets.reverse()) if (ticks[0] - bucket >= distance) ticks.unshift(bucket);
      return ticks;
    }

    /* Return round values for the y axis, from zero to at least `max`. */
    chooseCountTicks(max) {
      const maxSteps = this.host.clientHeight < 150 ? 3 : 5;
      const step = COUNT_STEPS.find((size) => size * maxSteps >= max) ?? COUNT_STEPS.at(-1);
      return Array.from({ length: Math.max(Math.ceil(max / step), 1) + 1 }, (_, index) => index * step);
    }

    /* Choose the ticks of the y axis, and return the ends of its scale. */
    chooseScale(max) {
      if (this.kind === "latency") {
        this.ticks = this.chooseLatencyTicks();
        return [Math.min(...this.data.labels.keys()) - 0.5, this.ticks.at(-1) + 0.5];
      }
      this.ticks = this.chooseCountTicks(max);
      return [0, this.ticks.at(-1)];
    }

    formatTick(tick) {
      if (this.kind === "latency") return this.data.labels.get(tick);
      return tick < 1e5 ? tick.toLocaleString("en") : formatCount(tick);
    }

    createPlot() {
      const axis = { font: FONT, stroke: () => this.theme.text, ticks: { show: false }, gap: 6 };
      const plot = new uPlot(
        {
          ...this.size,
          padding: [14, 20, 0, 0],
          legend: { show: false },
          // The pointer handlers below replace uPlot's own, which support only a mouse.
          cursor: {
            y: false,
            points: { size: 7 },
            bind: Object.fromEntries(
              ["mousedown", "mouseup", "mousemove", "mouseenter", "mouseleave", "click", "dblclick"].map((name) => [
                name,
                () => null,
              ]),
            ),
            drag: { x: false, y: false },
          },
          tzDate: (seconds) =>
            times.isLocal() ? new Date(seconds * 1000) : uPlot.tzDate(new Date(seconds * 1000), "Etc/UTC"),
          scales: {
            x: { range: () => this.timeRange },
            y: { range: (_plot, _min, max) => this.chooseScale(max) },
          },
          axes: [
            {
              ...axis,
              size: 24,
              space: 64,
              incrs: TIME_STEPS,
              grid: { show: false },
              values: (_, ticks) => ticks.map(formatTimeTick),
            },
            {
              ...axis,
              size: this.kind === "latency" ? 72 : 56,
              space: 1,
              grid: { stroke: () => this.theme.grid, width: 1 },
              splits: () => this.ticks,
              filter: (_, ticks) => ticks,
              values: (_, ticks) => ticks.map((tick) => this.formatTick(tick)),
            },
          ],
          series: [
            {},
            ...this.legend.map(({ name }, line) => ({
              show: !this.hiddenLines.has(name),
              width: 1.5,
              stroke: () => this.theme.lines[line].color,
              dash: this.theme.lines[line].dashes,
              fill: () =>
                name === "pending"
                  ? this.theme.lines[line].color.replace("rgb(", "rgba(").replace(")", ", 0.1)")
                  : null,
              // A value between two gaps has no line, so it gets a dot.
              points: {
                show: false,
                size: 7,
                fill: () => this.theme.lines[line].color,
                filter: () => this.findIsolated(line + 1),
              },
            })),
          ],
          hooks: {
            draw: [
              (self) => {
                this.fadeLastStep(self);
                queueMicrotask(() => this.showCursor());
              },
            ],
          },
        },
        this.data.columns,
        this.host,
      );
      this.listenToPointer(plot);
      return plot;
    }

    findIsolated(column) {
      const values = this.data.columns[column];
      const found = [...values.keys()].filter(
        (i) => values[i] !== null && (values[i - 1] ?? null) === null && (values[i + 1] ?? null) === null,
      );
      return found.length ? found : null;
    }

    isInProgress(time) {
      return this.kind === "count" && time + this.data.step > this.data.now;
    }

    /* Fade the step whose counts are incomplete. */
    fadeLastStep(plot) {
      const { ctx, bbox } = plot;
      const toPixel = (time) => plot.valToPos(time, "x", true);
      const until = this.timeRange[1];
      const last = this.times.at(-1);
      ctx.save();
      if (this.isInProgress(last) && until === last && this.times.length > 10) {
        const left = toPixel(last - this.data.step);
        Object.assign(ctx, { fillStyle: this.theme.background, globalAlpha: 0.6 });
        ctx.fillRect(left, bbox.top - 2, toPixel(last) - left + 2, bbox.height + 4);
      }
      ctx.restore();
    }

    /* Move the cursor to the shared time. Only the chart that is in use shows the values. */
    showCursor() {
      if (!this.plot) return;
      const [from, until] = this.timeRange;
      const index = cursor && cursor.time >= from && cursor.time <= until ? this.times.indexOf(cursor.time) : -1;
      const left = index < 0 ? -10 : this.plot.valToPos(cursor.time, "x");
      this.plot.setCursor({ left, top: index < 0 ? -10 : 1 });
      this.tooltip.hidden = index < 0 || cursor.chart !== this;
      if (this.tooltip.hidden) return;
      const { time } = cursor;
      const { cells } = this.data.rows[index];
      const period = `${formatTime(time, "minute")}${this.data.step > MINUTE ? `–${formatTime(time + this.data.step, "clock")}` : ""}`;
      const title = `${period} ${times.isLocal() ? "local" : "UTC"}${this.isInProgress(time) ? ", so far" : ""}`;
      this.tooltip.replaceChildren(
        create("div", { className: "meta" }, title),
        ...this.legend.flatMap((button, line) => {
          if (this.hiddenLines.has(button.name)) return [];
          const value = this.data.columns[line + 1][index] === null ? "No data" : cells[line + 1].textContent;
          return create(
            "div",
            {},
            button.querySelector("svg").cloneNode(true),
            `${button.querySelector("span").textContent} `,
            create("b", {}, value),
          );
        }),
      );
      const x = this.plot.over.offsetLeft + left;
      const width = this.tooltip.offsetWidth;
      this.tooltip.style.left = `${Math.max(0, x + 12 + width > this.host.clientWidth ? x - 12 - width : x + 12)}px`;
    }

    /* Hover or tap to read values, drag to zoom, and double-click to reset the zoom. */
    listenToPointer(plot) {
      const { over } = plot;
      let start = null;
      const position = (event) =>
        Math.min(Math.max(event.clientX - over.getBoundingClientRect().left, 0), over.clientWidth);
      const timeAt = (left) => this.times[plot.posToIdx(left)];
      const select = (from, to) =>
        plot.setSelect(
          { left: Math.min(from, to), width: Math.abs(to - from), top: 0, height: over.clientHeight },
          false,
        );
      const endDrag = () => {
        start = null;
        select(0, 0);
      };
      const track = (event) => {
        setCursor({ chart: this, time: timeAt(position(event)) });
        if (start !== null) select(start, position(event));
      };
      over.addEventListener("pointerdown", (event) => {
        if (event.button) return;
        this.host.focus({ preventScroll: true });
        start = position(event);
        over.setPointerCapture(event.pointerId);
        track(event);
      });
      over.addEventListener("pointermove", track);
      over.addEventListener("pointerup", (event) => {
        const ends = [start ?? position(event), position(event)].sort((a, b) => a - b);
        endDrag();
        if (ends[1] - ends[0] >= MIN_DRAG_PIXELS && timeAt(ends[0]) < timeAt(ends[1])) setZoom(ends.map(timeAt));
      });
      over.addEventListener("pointercancel", () => {
        endDrag();
        setCursor(null);
      });
      over.addEventListener("pointerleave", (event) => {
        if (event.pointerType === "mouse") setCursor(null);
      });
      over.addEventListener("dblclick", () => setZoom(null));
    }

    onKey(event) {
      if (!this.plot || event.ctrlKey || event.metaKey || event.altKey) return;
      const [from, until] = this.timeRange;
      const visible = this.times.filter((time) => time >= from && time <= until);
      const { step } = this.data;
      const time = cursor?.time ?? visible.at(-1);
      const distance = cursor ? step : 0;
      const moves = { ArrowLeft: time - distance, ArrowRight: time + distance, Home: visible[0], End: visible.at(-1) };
      const factors = { "+": 0.5, "=": 0.5, "-": 2 };
      if (event.key in moves) {
        const next = Math.min(Math.max(moves[event.key], this.times[0]), this.times.at(-1));
        const overshoot = Math.min(next - from, 0) + Math.max(next - until, 0);
        if (overshoot) setZoom([from + overshoot, until + overshoot]);
        setCursor({ chart: this, time: next });
        this.announcer.textContent = [...this.tooltip.children].map((line) => line.textContent).join(". ");
      } else if (event.key in factors) {
        const scale = (length) => Math.max(Math.ceil((length * factors[event.key]) / step), 1) * step;
        const range = [time - scale(time - from), time + scale(until - time)];
        setZoom(range[0] <= this.times[0] && range[1] >= this.times.at(-1) ? null : range);
      } else if (event.key === "0") setZoom(null);
      else if (event.key === "Escape") setCursor(null);
      else return;
      event.preventDefault();
    }

    onClick(button) {
      if (button?.name === "reset") {
        setZoom(null);
        this.button("view").focus(); // The clicked button is hidden now.
      } else if (button?.name === "view") {
        button.textContent = this.panel.classList.toggle("as-table") ? "Show chart" : "Show table";
      } else if (button) {
        const show = this.hiddenLines.delete(button.name);
        if (!show) this.hiddenLines.add(button.name);
        this.plot.setSeries(this.legend.indexOf(button) + 1, { show });
        this.renderLegend();
      }
    }
  }

  /* Shared state */
  let cursor = null;
  const setCursor = (value) => {
    cursor = value;
    for (const chart of charts) chart.showCursor();
  };
  const setZoom = (range) => {
    zoom = range;
    history.replaceState(history.state, "", range ? `#zoom=${range.join("-")}` : location.pathname + location.search);
    for (const chart of charts) chart.render();
  };
  const redraw = () =>
    charts
      .filter((chart) => chart.plot)
      .forEach((chart) => {
        chart.renderRowTimes();
        chart.readTheme();
        chart.plot.redraw(true, true);
      });

  const update = () => {
    charts = [...document.querySelectorAll("[data-chart]")].map(
      (panel) => charts.find((chart) => chart.panel === panel) ?? new Chart(panel),
    );
    for (const chart of charts) chart.update();
  };
  update();
  document.addEventListener("restante:swapped", update);
  let wasLocal = times.isLocal();
  document.addEventListener("restante:render-times", () => {
    if (wasLocal !== times.isLocal()) redraw();
    wasLocal = times.isLocal();
  });
  new MutationObserver(redraw).observe(document.documentElement, { attributeFilter: ["data-theme"] });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
})();
