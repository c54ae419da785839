// What each member uses of its limits, and the load that its clients cause.

import { find, html, patch, table } from "./dom.js";
import { age, compact, integer, latency, percent, size } from "./format.js";
import { stateOf } from "./model.js";

/** The shares of a limit at which the alerts fire. */
const WARNING = 0.8;
const DISK_WARNING = 0.9;
const CRITICAL = 0.95;
const CERTIFICATE_WARNING_MS = 30 * 86_400_000;
const CPU_SPAN_MS = 5000;
const READS_SPAN_MS = 60_000;
const PARTS_SHOWN = 3;

/**
 * @typedef {Resources & Pick<MemberView, "at_ms" | "awaits_leader"> & Derived} Row
 * @typedef {{ id: number, cpu: number | null, outcomes: [string, number][] }} Derived
 */

/**
 * @param {number} share
 * @param {string} text
 * @param {string} note
 * @param {number} warning
 */
function gauge(share, text, note, warning) {
  const tone = share >= CRITICAL ? "bad" : share >= warning ? "warn" : "flying";
  const bar = html("progress", { max: 100, value: Math.min(100, Math.ceil(share * 100)), "aria-hidden": "true" });
  return html("div", `gauge ${tone}`, html(share >= warning ? "b" : "span", {}, text), html("small", {}, note), bar);
}

/**
 * @param {number | null} used
 * @param {number | null} limit
 * @param {(value: number) => string} format
 */
function usage(used, limit, format) {
  if (used === null) return null;
  if (!limit) return html("div", "gauge", format(used), html("small", {}, " no limit"));
  return gauge(used / limit, format(used), ` of ${format(limit)}`, WARNING);
}

/**
 * Writes fail once only the reserve is free, so the bar is full then.
 * @param {Row} row
 */
function disk({ disk_free_bytes: free, disk_total_bytes: total, disk_reserve_bytes: reserve }) {
  if (free === null || !total) return null;
  const element = gauge(1 - (free - reserve) / total, `${size(free)} free`, ` of ${size(total)}`, DISK_WARNING);
  element.setAttribute("title", `Writes fail below ${size(reserve)}`);
  return element;
}

/** @param {Row} row */
function certificate({ certificate_expires_ms: expires, at_ms }) {
  if (expires === null) return null;
  if (expires <= at_ms) return html("b", "bad toned", "expired");
  const text = `${age(expires - at_ms)} left`;
  return expires - at_ms < CERTIFICATE_WARNING_MS ? html("b", "warn toned", text) : text;
}

/** @param {Row} row */
function busiest({ busiest, window_ms }) {
  /** @param {number} rate */
  const perSecond = (rate) => ` ${rate < 0.1 ? "<0.1" : compact(rate)}/s`;
  const items = busiest.map(({ command, calls }) => {
    const rate = html("small", {}, perSecond((calls * 1000) / Math.max(1000, window_ms)));
    return html("span", {}, command.toUpperCase().replace("|", " "), rate);
  });
  return items.length > 0 ? html("div", "commands", ...items) : null;
}

/** @param {Row} row */
function memoryParts({ memory }) {
  if (!memory) return null;
  const parts = memory.parts.filter(([, bytes]) => bytes > 0).sort(([, a], [, b]) => b - a);
  const items = parts.slice(0, PARTS_SHOWN).map(([name, bytes]) => {
    return html("span", {}, name, html("small", {}, ` ${size(bytes)}`));
  });
  if (memory.state !== "normal") items.unshift(html("b", "warn toned", memory.state));
  if (memory.write_delay) items.push(html("b", "warn toned", `Writes are delayed: ${memory.write_delay}`));
  const element = html("div", "commands", ...items);
  element.setAttribute("title", parts.map(([name, bytes]) => `${name} ${size(bytes)}`).join(", "));
  return element;
}

/**
 * The share of local reads, followed by that of each reason for a round trip.
 * @param {Row} row
 */
function leaseReads({ outcomes }) {
  const total = outcomes.reduce((sum, [, count]) => sum + count, 0);
  if (total === 0) return null;
  const shown = outcomes.filter(([outcome, count]) => outcome === "local" || count > 0);
  const items = shown.map(([outcome, count]) => {
    return html("span", {}, outcome.replace("_", " "), html("small", {}, ` ${percent(count / total)}`));
  });
  return html("div", "commands", ...items);
}

/** @type {Record<string, (row: Row) => import("./dom.js").Child>} */
const COLUMNS = {
  Node: ({ id }) => html("b", {}, id),
  Memory: (row) => usage(row.memory_bytes, row.memory_limit_bytes, size),
  "Used for": memoryParts,
  Data: (row) => (row.awaits_leader ? "unknown" : usage(row.data_bytes, row.data_limit_bytes, size)),
  Disk: disk,
  Clients: (row) => usage(row.clients, row.clients_limit, integer),
  "Open files": (row) => usage(row.open_files, row.open_files_limit, integer),
  CPU: ({ cpu }) => (cpu === null ? null : `${Math.round(cpu * 100)}%`),
  Leases: ({ leases, awaits_leader }) => (awaits_leader ? null : integer(leases)),
  Certificate: certificate,
  "Read p99": ({ read_p99_us }) => (read_p99_us === null ? null : `≤ ${latency(read_p99_us)}`),
  "Lease reads": leaseReads,
  "Busiest commands": busiest,
};

/**
 * The cores that a member used between two of its views.
 * @param {MemberView | null | undefined} before
 * @param {MemberView} view
 */
function cpuBetween(before, view) {
  const [from, to] = [before?.resources.cpu_seconds, view.resources.cpu_seconds];
  if (typeof from !== "number" || typeof to !== "number") return null;
  if (before?.history.cursor.started_ms !== view.history.cursor.started_ms) return null;
  return ((to - from) * 1000) / Math.max(1, view.at_ms - before.at_ms);
}

/**
 * The outcomes of a member's lease reads between two of its views, or since its start if that is later.
 * @param {MemberView | null | undefined} before
 * @param {MemberView} view
 * @returns {[string, number][]}
 */
function outcomesBetween(before, view) {
  const isSameProcess = before?.history.cursor.started_ms === view.history.cursor.started_ms;
  const earlier = new Map(isSameProcess ? before?.resources.lease_reads : []);
  return (view.resources.lease_reads ?? []).map(([outcome, count]) => [outcome, count - (earlier.get(outcome) ?? 0)]);
}

/**
 * @param {Frame} frame
 * @param {Frame[]} frames
 */
export function renderResources(frame, frames) {
  /** @param {number} ms */
  const frameBefore = (ms) => frames.findLast(({ at }) => at <= frame.at - ms);
  const [cpuStart, readsStart] = [frameBefore(CPU_SPAN_MS), frameBefore(READS_SPAN_MS) ?? frames[0]];
  const all = frame.members.flatMap(({ view }) => view?.resources ?? []);
  /** @type {Record<string, boolean>} */
  const isUsed = {
    Certificate: all.some(({ certificate_expires_ms }) => certificate_expires_ms),
    "Lease reads": all.some(({ lease_reads }) => lease_reads?.some(([, count]) => count > 0)),
  };
  const columns = Object.entries(COLUMNS).filter(([name]) => isUsed[name] ?? true);
  const rows = frame.members.map((member) => {
    const { id, view } = member;
    if (view) {
      /** @param {Frame | undefined} earlier */
      const viewIn = (earlier) => earlier?.members.find((other) => other.id === id)?.view;
      const [cpu, outcomes] = [cpuBetween(viewIn(cpuStart), view), outcomesBetween(viewIn(readsStart), view)];
      return { ...view.resources, id, at_ms: view.at_ms, awaits_leader: view.awaits_leader, cpu, outcomes };
    }
    const note = html("td", { class: "muted", colspan: columns.length - 1 }, stateOf(frame, member));
    return html("tr", {}, html("td", {}, html("b", {}, id)), note);
  });
  patch(find("resources", HTMLElement), ...table(Object.fromEntries(columns), rows));
}
