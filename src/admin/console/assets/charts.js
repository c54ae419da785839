// Charts of the last minutes, with one point per second.

import { find, html, patch, svg } from "./dom.js";
import { compact, latency } from "./format.js";

/** @type {Record<string, string>} */
const SINGULARS = { entries: "entry", reads: "read", writes: "write" };
const MINUTES_MAX = 3;
/** A member takes up to this long to complete a sample. */
const DELAY_MS = 2000;
const HEIGHT = 100;

/** @typedef {(samples: Sample[]) => number | null} Measure Combines the members' samples for one second. */
/** @typedef {{ title: string, floor: number, format(value: number): string, series: Record<string, Measure> }} Chart */

/** @type {(field: "reads" | "writes") => Measure} */
const rate = (field) => (samples) => samples.reduce((sum, sample) => sum + (1000 * sample[field]) / sample.span_ms, 0);

/** @type {(stage: "commit" | "fsync", field: "p50_us" | "p99_us") => Measure} */
const worst = (stage, field) => (samples) => {
  const values = samples.flatMap((sample) => sample[stage]?.[field] ?? []);
  return values.length > 0 ? Math.max(...values) : null;
};

/** @param {"commit" | "fsync"} stage */
const percentiles = (stage) => ({ p50: worst(stage, "p50_us"), p99: worst(stage, "p99_us") });

/** @type {Measure} */
const lag = (samples) => Math.max(0, ...samples.map((sample) => sample.lag));

/** @type {Chart[]} */
const CHARTS = [
  { title: "Requests/s", floor: 5, format: compact, series: { writes: rate("writes"), reads: rate("reads") } },
  { title: "Commit latency", floor: 1000, format: latency, series: percentiles("commit") },
  { title: "Leader fsync", floor: 1000, format: latency, series: percentiles("fsync") },
  { title: "Follower lag", floor: 5, format: compact, series: { entries: lag } },
];

/**
 * Rounds up to 1, 2 or 5 times a power of ten.
 * @param {number} value
 */
function axisTop(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 5].find((step) => step * unit >= value) ?? 10);
}

/**
 * @param {(number | null)[]} values A null leaves a gap.
 * @param {number} top
 */
function path(values, top) {
  const steps = values.map((value, x) => {
    if (value === null) return "";
    const point = `${x} ${(HEIGHT * (1 - value / top)).toFixed(1)}`;
    return typeof values[x - 1] === "number" ? `L${point}` : `M${point}H${Math.max(0, x - 1)}H${x}`;
  });
  return steps.join("");
}

/**
 * @param {Chart} chart
 * @param {Sample[][]} seconds
 * @param {number[]} elections Their positions on the time axis.
 */
function drawChart({ title, floor, format, series }, seconds, elections) {
  const span = seconds.length - 1;
  const lines = Object.entries(series).map(([name, measure]) => ({ name, values: seconds.map(measure) }));
  const top = axisTop(Math.max(floor, ...lines.flatMap(({ values }) => values.map((value) => value ?? 0))));
  const legend = lines.map(({ name, values }, index) => {
    const now = values.at(-1) ?? null;
    const label = (now === 1 && SINGULARS[name]) || name;
    return html("span", `dot series-${index}`, html("b", {}, now === null ? "–" : format(now)), label);
  });
  const plot = svg(
    "svg",
    { viewBox: `0 0 ${span} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
    svg("path", { class: "grid", d: [0, HEIGHT / 2, HEIGHT].map((y) => `M0 ${y}h${span}`).join("") }),
    svg("path", { class: "elections", d: elections.map((x) => `M${x} 0v${HEIGHT}`).join("") }),
    ...lines.map(({ values }, index) => svg("path", { class: `series-${index}`, d: path(values, top) })).reverse(),
  );
  return html(
    "div",
    "card chart",
    html("h2", {}, title),
    html("p", "legend", ...legend),
    html("small", {}, format(top)),
    plot,
    html("footer", {}, html("small", {}, `${span / 60} min ago`), html("small", {}, "now")),
  );
}

/**
 * @param {Frame} frame
 * @param {Sample[]} samples
 * @param {TimelineEvent[]} events
 */
export function renderCharts(frame, samples, events) {
  const minutes = Math.ceil((frame.at - (events[0]?.at_ms ?? 0)) / 60_000);
  const span = 60 * Math.max(1, Math.min(MINUTES_MAX, minutes));
  const start = Math.floor((frame.at - DELAY_MS) / 1000) - span;
  /** @param {number} ms */
  const position = (ms) => Math.floor(ms / 1000) - start;
  /** @type {Sample[][]} */
  const seconds = Array.from({ length: span + 1 }, () => []);
  for (const sample of samples) {
    const last = Math.min(span, position(sample.at_ms));
    for (let x = Math.max(0, position(sample.at_ms - sample.span_ms) + 1); x <= last; x++) seconds[x]?.push(sample);
  }
  const elections = events.filter(({ kind }) => kind === "elected").map(({ at_ms }) => position(at_ms));
  const visible = elections.filter((x) => x >= 0 && x <= span);
  patch(find("charts", HTMLElement), ...CHARTS.map((chart) => drawChart(chart, seconds, visible)));
}
