// Charts of rates and latencies over the last minutes or the last hour, drawn by uPlot.
//
// Rules: a number is right, or is a gap.  The minutes come from the page's own samples, and the hour
// only from the member's, because a choice among the page's samples would miss or magnify a burst.

import uPlot from "./uPlot.esm.js";
import { byId, make, mark, say } from "./dom.js";
import { clock, duration, rate } from "./format.js";
import { buckets, perSecond, quantiles, total } from "./metrics.js";
import { onTheme } from "./theme.js";

const SPANS = { minutes: 300, hour: 3600 }; // in seconds
const FIRST_SECONDS = 60; // the shortest span that is shown
const MAX_POINTS = { minutes: 200, hour: 400 }; // kept of each span; there is one every two, or ten, seconds
const HOUR_POLL_MS = 10000; // the time between two of the member's points
const LATENCY_SECONDS = 10; // the window of observations for quantiles
const GAP_SECONDS = 15; // readings further apart are not connected
const HEIGHT = 150;

const COMMIT = "kvdb_commit_duration_seconds";
const SYNC = "kvdb_disk_wal_fsync_duration_seconds";
const REQUESTS = "kvdb_http_requests_total";
const CALLS = "kvdb_grpc_calls_total";
const CLASSES = ["2", "3", "4", "5"];

// kvdb/server/metrics/recent_rates.py counts the same reads.
const READ_ROUTES = ["key", "list"];
const READ_CALLS = ["etcdserverpb.KV/Range", "etcdserverpb.KV/RangeStream"];
const readsKey = (labels) =>
  READ_ROUTES.includes(labels.route) && (labels.method === "GET" || labels.method === "HEAD");

/** The number of reads through all APIs; null without a reading.  A counter is missing until its first use. */
const readsIn = (reading) => reading
  && (total(reading, REQUESTS, readsKey) ?? 0) + (total(reading, CALLS, ({ method }) => READ_CALLS.includes(method)) ?? 0);

/** id, title, subtitle, formatter of values, and series. */
const CHARTS = [
  ["keys", "Reads and writes", "per second", rate, [["writes", "Writes, whole cluster", 1], ["reads", "Reads, this member", 2]]],
  ["commit", "Commit latency", "from arrival until applied, this member", duration, [["commit50", "Median", 1], ["commit99", "99th percentile", 3]]],
  ["sync", "Log sync latency", "this member's disk", duration, [["sync50", "Median", 1], ["sync99", "99th percentile", 3]]],
  ["http", "HTTP responses", "per second, this member", rate, CLASSES.map((digit, at) => ["http" + digit, digit + "xx", [2, 1, 3, 4][at]])],
];

/** The values to draw, from two samples; null for unknown ones. */
export function derive(before, now, older) {
  const seconds = before.isLate || now.isLate ? null : now.time - before.time;
  const made = { writes: perSecond(before.revision, now.revision, seconds) };
  const both = (name, passes) => perSecond(total(before.reading, name, passes), total(now.reading, name, passes), seconds);
  made.reads = perSecond(readsIn(before.reading), readsIn(now.reading), seconds);
  for (const digit of CLASSES) {
    made["http" + digit] = both(REQUESTS, (labels) => String(labels.status ?? "").startsWith(digit));
  }
  for (const [name, metric] of [["commit", COMMIT], ["sync", SYNC]]) {
    [made[name + "50"], made[name + "99"]] =
      quantiles(buckets(older.reading, metric), buckets(now.reading, metric), [0.5, 0.99]);
  }
  return made;
}

/** The first and last time to draw. */
export function shownSpan(times, span = SPANS.minutes) {
  const last = times.at(-1);
  return [Math.min(last - FIRST_SECONDS, Math.max(times[0], last - span)), last];
}

/** The indexes of the values between two gaps, which a line would not show. */
const loners = ({ data }, series) =>
  data[series].flatMap((value, at, all) => (value !== null && (all[at - 1] ?? all[at + 1] ?? null) === null ? [at] : []));

/** Points in the order of their times; only the last ones are kept. */
class Points {
  times = [];
  values = [];

  constructor(most) {
    this.most = most;
  }

  add(time, value) {
    if (time < this.times.at(-1)) this.clear(); // the clock was set back
    this.times.push(time);
    this.values.push(value);
    if (this.times.length > this.most) {
      this.times.shift();
      this.values.shift();
    }
  }

  /** Put earlier points before those that are there. */
  begin(times, values) {
    this.times = [...times, ...this.times].slice(-this.most);
    this.values = [...values, ...this.values].slice(-this.most);
  }

  clear() {
    this.times.length = this.values.length = 0;
  }
}

class Chart {
  #plot = null;
  #names;
  #values;
  #items;
  #data;
  #span = SPANS.minutes;

  constructor([id, title, under, format, series], sync) {
    this.format = format;
    this.series = series;
    this.#names = series.map(([name]) => name);
    this.#values = series.map(() => make("output", { "aria-live": "off" }, "–"));
    this.swatches = series.map(([, , colour]) => make("span", { class: `swatch hue-${colour}`, "aria-hidden": "true" }));
    this.#items = series.map(([, label], at) =>
      make("li", { hidden: true }, this.swatches[at], make("span", { class: "muted" }, label), this.#values[at]));
    this.box = make("div", { class: "plot", "aria-hidden": "true" });
    this.figure = make("figure", { class: "card chart", id: `chart-${id}`, hidden: true },
      make("figcaption", {},
        make("h3", {}, title), make("span", { class: "muted small" }, under)),
      make("ul", { class: "legend", "aria-label": `${title}, now` }, ...this.#items),
      this.box);
    this.sync = sync;
  }

  #draw() {
    const colours = this.swatches.map((swatch) => getComputedStyle(swatch).color);
    const box = getComputedStyle(this.box);
    const axis = {
      stroke: box.color, font: "11px system-ui, sans-serif",
      grid: { stroke: box.borderTopColor, width: 1 }, ticks: { show: false },
    };
    this.#plot?.destroy();
    this.#plot = new uPlot({
      width: this.box.clientWidth || 300,
      height: HEIGHT,
      legend: { show: false },
      padding: [8, 24, 0, 0],
      cursor: { sync: { key: this.sync.key }, drag: { x: false, y: false }, y: false, points: { size: 6 } },
      scales: {
        x: { time: true, range: () => shownSpan(this.#data[0], this.#span) },
        y: { range: (_, __, most) => [0, most > 0 ? most * 1.15 : 1] },
      },
      axes: [
        { ...axis, size: 22, gap: 4, space: 90, incrs: [10, 15, 30, 60, 120, 300, 600, 900], values: (_, ticks) => ticks.map((at) => clock(new Date(at * 1000))) },
        { ...axis, size: 54, gap: 6, space: 34, values: (_, ticks) => ticks.map((at) => (at === 0 ? "0" : this.format(at))) },
      ],
      series: [{}, ...this.series.map(([, label], at) => ({
        label, stroke: colours[at], width: 1.6, points: { show: false, filter: loners, size: 4, fill: colours[at] },
        fill: at === 0 ? colours[at].replace(/^rgb\((.*)\)$/, "rgba($1, 0.10)") : undefined,
      }))],
      hooks: { setCursor: [(plot) => this.#read(plot.cursor.idx)] },
    }, this.#data, this.box);
  }

  /** Show the values under the cursor, otherwise the latest. */
  #read(at) {
    const index = at ?? this.#data[0].length - 1;
    this.#names.forEach((_, series) => {
      say(this.#values[series], this.format(this.#data[series + 1][index] ?? null));
    });
  }

  show(times, points, span) {
    this.#span = span;
    this.#data = [times, ...this.#names.map((name) => points.map((point) => point[name] ?? null))];
    this.#data.slice(1).forEach((values, at) => {
      if (values.some((value) => value !== null)) this.#items[at].hidden = false;
    });
    if (this.#items.every((item) => item.hidden)) return; // no value so far
    this.figure.hidden = false;
    if (this.#plot) this.#plot.setData(this.#data);
    else if (this.box.clientWidth) this.#draw();
    this.#read(this.#plot?.cursor.idx);
  }

  fit() {
    if (this.#plot && this.box.clientWidth) this.#plot.setSize({ width: this.box.clientWidth, height: HEIGHT });
    else if (this.#data && this.box.clientWidth) this.#draw();
  }

  colours() {
    if (this.#plot) this.#draw();
  }
}

export class Charts {
  #charts;
  #samples = []; // {time, revision, reading, isLate}: the last LATENCY_SECONDS and one more
  #points = { minutes: new Points(MAX_POINTS.minutes), hour: new Points(MAX_POINTS.hour) };
  #span = "minutes";
  #hourAt = -Infinity; // when the member's hour was last asked for
  #askHour;

  /** `askHour` resolves to the member's rates of the last hour, or to null if they cannot be had. */
  constructor(askHour) {
    this.#askHour = askHour;
    const sync = uPlot.sync("kvdb");
    this.#charts = CHARTS.map((chart) => new Chart(chart, sync));
    byId("charts").append(...this.#charts.map((chart) => chart.figure));
    const resized = new ResizeObserver(() => this.#charts.forEach((chart) => chart.fit()));
    for (const chart of this.#charts) resized.observe(chart.box);
    onTheme(() => this.#charts.forEach((chart) => chart.colours()));
    byId("charts-span").addEventListener("change", (event) => {
      this.#span = event.target.value;
      if (this.#span === "hour") this.loadHour();
      this.#show();
    });
  }

  /** The number of samples and points, which are all bounded. */
  get held() {
    return [this.#samples.length, this.#points.minutes.times.length, this.#points.hour.times.length];
  }

  /** Replace the hour by the member's, whose points also precede the page's own minutes. */
  async loadHour() {
    this.#hourAt = performance.now();
    const rates = await this.#askHour();
    const [now, { minutes, hour }] = [Date.now() / 1000, this.#points];
    const { age: ages, ...series } = rates ?? { age: [] };
    const times = ages.map((age) => now - age);
    const values = times.map((_, at) => Object.fromEntries(Object.entries(series).map(([name, all]) => [name, all[at]])));
    const earlier = times.filter((time) => time < (minutes.times[0] ?? Infinity));
    minutes.begin(earlier, values.slice(0, earlier.length));
    if (rates !== null) hour.clear();
    hour.begin(times, values);
    if (!times.length) hour.add(now, {}); // otherwise the legend would keep its last values
    this.#show();
  }

  /** Add a sample.  `reading` is the parsed /metrics, or null.  With `isLate`, it may be from well before `time`. */
  add(time, revision, reading, isLate = false) {
    const { minutes } = this.#points;
    const now = { time, revision, reading, isLate };
    const before = this.#samples.at(-1);
    if (before && time > before.time && time - before.time <= GAP_SECONDS) {
      this.#samples.push(now);
      while (this.#samples.length > 2 && time - this.#samples[1].time >= LATENCY_SECONDS) this.#samples.shift();
      minutes.add(time, derive(before, now, this.#samples[0]));
    } else {
      this.#samples = [now];
      if (before) minutes.add(time, {});
    }
    if (this.#span === "hour" && performance.now() - this.#hourAt >= HOUR_POLL_MS) this.loadHour();
    this.#show();
  }

  /** The member has ceased to respond at `time`. */
  addGap(time) {
    this.#hourAt = -Infinity;
    for (const points of Object.values(this.#points)) points.add(time, {});
    this.#show();
  }

  #show() {
    const { times, values } = this.#points[this.#span];
    if (!times.length) return;
    for (const chart of this.#charts) chart.show(times, values, SPANS[this.#span]);
    mark(byId("charts"), "data-many", this.#charts.filter((chart) => !chart.figure.hidden).length);
  }
}
