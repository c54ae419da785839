// The ends of all logs, aligned by index, with the leader's progress for each follower.

import { find, html, patch } from "./dom.js";
import { age, integer, requestId, termClass } from "./format.js";
import { isAvailable, isDown, isSlowed, leaderOf, peerOf, stateOf, termAt } from "./model.js";

const CELL_PX = 27;
const LABEL_PX = 92;
/** The number of entries shown of a log that ends before the first column. */
const DETACHED_CELLS = 3;
const REQUESTS_MAX = 4;

const container = find("logs", HTMLElement);

/**
 * @param {number} first
 * @param {number} length
 */
const range = (first, length) => Array.from({ length }, (_, offset) => first + offset);

/**
 * @typedef {object} Log
 * @property {number} node
 * @property {MemberView | undefined} view
 * @property {Progress | null | undefined} progress
 * @property {EntryId | undefined} shown The entry whose commands are shown. Without one, no entry can be chosen.
 */

/**
 * @param {number} index
 * @param {Log} log
 */
function drawCell(index, { node, view, progress, shown }) {
  const marker = index === progress?.match_index ? "match" : index === progress?.next_index ? "next" : "";
  if (!view || index > view.last_index) return html("span", `cell ${marker}`);
  const term = termAt(view, index);
  if (term === undefined) return html("span", { class: `cell compacted ${marker}`, title: "in a snapshot" });
  const state = index <= view.commit ? "committed" : view.awaits_leader ? "stored" : "uncommitted";
  const title = `index ${index}, term ${term}, ${state}${state === "stored" ? "; it may be committed" : ""}`;
  const attributes = {
    class: `cell ${state} ${termClass(term)} ${marker}`,
    title,
    "data-index": index,
    "data-entry": shown && JSON.stringify({ node, index, term }),
    "aria-current": shown?.node === node && shown.index === index && shown.term === term && "true",
  };
  return html("span", attributes, term % 1000);
}

/**
 * @param {number[]} columns
 * @param {Log} log
 */
function drawCells(columns, log) {
  const { view } = log;
  if (!view || view.last_index + 1 >= (columns[0] ?? 0)) return columns.map((index) => drawCell(index, log));
  const own = range(view.last_index - DETACHED_CELLS + 1, DETACHED_CELLS).filter((index) => index > 0);
  const note = html("small", {}, `← ends at ${integer(view.last_index)}`);
  return [...own.map((index) => drawCell(index, log)), note];
}

/** @param {Traced} response */
function drawResponse({ append, rejected }) {
  if (!append || append.match_after === null) return null;
  const id = requestId(append.id);
  if (rejected) return html("span", "chip bad", `${id} rejected`);
  const title = `acknowledged index ${append.last_index}; match ${append.match_before} → ${append.match_after}`;
  if (append.last_index >= append.match_after) return html("span", { class: "chip", title }, `${id} ✓`);
  return html("span", { class: "chip warn", title }, `${id} late, match stays ${append.match_after}`);
}

/**
 * @param {Progress} progress
 * @param {Traced[]} responses
 * @param {boolean} isSlow In slow motion, the leader probes during every write, because it takes so long.
 */
function drawTraffic({ state, requests, inflight }, responses, isSlow) {
  const shown = requests.slice(0, REQUESTS_MAX);
  const activity = state === "probe" ? !isSlow && "probing" : state !== "replicate" && "sending a snapshot";
  return [
    activity && html("span", "chip warn", activity),
    ...shown.map(({ id, last_index }) =>
      html("span", { class: "chip flying", title: `in flight, up to index ${last_index}` }, `${requestId(id)} →`),
    ),
    inflight > shown.length && html("span", "chip flying", `+${inflight - shown.length}`),
    ...responses.toReversed().map(drawResponse),
  ];
}

/**
 * @param {Frame} frame
 * @param {Member} member
 * @param {number[]} columns
 * @param {EntryId | undefined} shown
 */
function drawLog(frame, member, columns, shown) {
  const { id, view, known } = member;
  const progress = peerOf(leaderOf(frame), member)?.progress;
  const commit = view?.awaits_leader ? "commit unknown: waits for a leader" : `commit ${integer(view?.commit ?? 0)}`;
  const facts = [
    view ? commit : known ? `as of ${age(frame.at - known.at)} ago` : "log unknown",
    progress && `match ${integer(progress.match_index)} · next ${integer(progress.next_index)}`,
  ];
  const cells = drawCells(columns, { node: id, view: known?.view, progress, shown });
  const traffic = progress && !isDown(member) ? drawTraffic(progress, member.responses, isSlowed(frame)) : [];
  return html(
    "div",
    { class: "log", "data-node": id },
    html("b", {}, `node ${id}`),
    html("div", view ? "cells" : "cells outdated", ...cells),
    html("small", isAvailable(member) ? "" : "bad toned", stateOf(frame, member)),
    html("div", "traffic", html("small", {}, facts.filter(Boolean).join(" · ")), ...traffic),
  );
}

/**
 * @param {Frame} frame
 * @param {EntryId | undefined} shown
 */
export function renderLogs(frame, shown) {
  const count = Math.max(4, Math.floor((container.clientWidth - LABEL_PX) / CELL_PX));
  const current = frame.members.flatMap(({ view }) => view ?? []);
  const views = current.length > 0 ? current : frame.members.flatMap(({ known }) => known?.view ?? []);
  const next = Math.max(0, ...views.map((view) => view.last_index)) + 1;
  const columns = range(Math.max(1, next - count + 1), count);
  const ruler = columns.map((index) => html("span", {}, (next < 900 || index % 5 === 0) && integer(index)));
  patch(
    container,
    html("div", "log ruler", html("small", {}, "index"), html("div", "cells", ...ruler)),
    ...frame.members.map((member) => drawLog(frame, member, columns, shown)),
  );
}
