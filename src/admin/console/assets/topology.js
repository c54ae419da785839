// Draws the members on a circle, with their election timers and links, and the client of the command box.

import { find, patch, svg } from "./dom.js";
import { latency, termClass } from "./format.js";
import { isAvailable, isDown, isIsolated, linkBetween, stateOf } from "./model.js";

/**
 * @param {Frame} frame
 * @param {Member} member
 * @returns {Point}
 */
export function positionOf({ members }, member) {
  const [count, index] = [members.length, members.indexOf(member)];
  if (count <= 2) return { x: (2 * index + 1 - count) * 120, y: 0 };
  const angle = (2 * Math.PI * index) / count;
  const radius = count === 3 ? 150 : 134;
  // An odd polygon reaches further above its centre than below.
  const offset = count % 2 === 1 ? (radius * (1 - Math.cos(Math.PI / count))) / 2 : 0;
  return { x: 165 * Math.sin(angle), y: offset - radius * Math.cos(angle) };
}

/**
 * @param {Frame} frame
 * @returns {Point}
 */
export function clientPosition({ members }) {
  if (members.length <= 2) return { x: 0, y: -105 };
  return { x: 0, y: members.length === 3 ? 30 : 0 };
}

/**
 * @param {Point} from
 * @param {Point} to
 * @param {number} share
 */
export function between(from, to, share) {
  return { x: from.x + (to.x - from.x) * share, y: from.y + (to.y - from.y) * share };
}

/**
 * @param {Frame} frame
 * @param {Member} a
 * @param {Member} b
 * @param {number | null} focus The member whose links are labelled.
 */
function drawLink(frame, a, b, focus) {
  const [from, to] = [positionOf(frame, a), positionOf(frame, b)];
  const { state, rtt } = linkBetween(a, b);
  const isFocused = a.id === focus || b.id === focus;
  // The state of a node that is down or isolated explains its links.
  const isExplained = [a, b].some((member) => isDown(member) || isIsolated(member));
  const isLabelled = (isFocused || frame.members.length <= 3) && state !== "unknown" && !isExplained;
  const kind = `link ${state} ${isFocused ? "focused" : ""}`;
  const text = rtt === null ? state : latency(rtt);
  return {
    line: svg("path", { class: kind, d: `M${from.x} ${from.y}L${to.x} ${to.y}` }),
    label: isLabelled && svg("text", { class: `halo ${state}`, ...between(from, to, 0.5) }, text),
  };
}

/**
 * @param {Frame} frame
 * @param {Member} member
 * @param {boolean} isSelected
 */
function drawNode(frame, member, isSelected) {
  const { id, view, condition } = member;
  const { x, y } = positionOf(frame, member);
  const state = stateOf(frame, member);
  const r = frame.members.length > 5 ? 26 : 30;
  const colour = !isAvailable(member) ? "bad down" : view ? termClass(view.term) : "";
  // Timeouts are drawn from up to twice the configured one.
  const left = view ? Math.min(1, (view.election_in_ms ?? 0) / (2 * view.election_timeout_ms)) : 0;
  const fault = view && condition?.delayed && "delayed";
  const side = y < -20 ? -1 : 1;
  // In a crowded circle, this keeps the role clear of the label on the link to the next node.
  const outward = frame.members.length > 5 ? x / 12 : 0;
  return svg(
    "g",
    { class: `node ${state} ${colour}`, transform: `translate(${x} ${y})`, "data-node": id },
    svg("circle", { class: isSelected ? "backing selected" : "backing", r: r + 10 }),
    svg("circle", { class: "track", r: r + 5 }),
    svg("circle", { class: "timer", r: r + 5, pathLength: 1, "stroke-dashoffset": 1 - left }),
    svg("circle", { class: "disc", r }),
    svg("text", { class: id > 999 ? "" : "id", y: view ? -6 : 0 }, id),
    view && svg("text", { class: "term", y: 12 }, view.term > 999 ? `t${view.term}` : `term ${view.term}`),
    svg("text", { class: "halo role", x: outward, y: side * (r + 20) }, state),
    fault && svg("rect", { class: "badge", x: -28, y: r - 6, width: 56, height: 16, rx: 8 }),
    fault && svg("text", { class: "fault", y: r + 2 }, fault),
  );
}

/**
 * @param {Frame} frame
 * @param {import("./client.js").Client} client
 */
function drawClient(frame, { connection, isWaiting }) {
  const { x, y } = clientPosition(frame);
  const member = frame.members.find(({ id }) => id === connection?.node);
  const end = member && positionOf(frame, member);
  return {
    line: end && svg("path", { class: "link up focused client", d: `M${x} ${y}L${end.x} ${end.y}` }),
    box: svg(
      "g",
      { class: `client ${isWaiting ? "waiting" : ""}`, transform: `translate(${x} ${y})` },
      svg("title", {}, "The command box"),
      svg("rect", { x: -28, y: -12, width: 56, height: 24, rx: 6 }),
      svg("text", {}, "client"),
    ),
  };
}

/**
 * @param {Frame} frame
 * @param {number | null} selected
 * @param {import("./client.js").Client} client
 */
export function renderTopology(frame, selected, client) {
  const { members } = frame;
  const [top, bottom] = members.length > 2 ? [-195, 195] : [frame.dev ? -130 : -80, 80];
  const topology = find("topology", SVGElement);
  topology.setAttribute("viewBox", `-220 ${top} 440 ${bottom - top}`);
  // The style sheet fits it between the banner, whose height varies, and the bottom of the window.
  topology.style.setProperty("--top", `${Math.round(topology.getBoundingClientRect().top + scrollY)}px`);
  const focus = selected ?? frame.leader ?? frame.observer;
  const links = members.flatMap((a, index) => members.slice(index + 1).map((b) => drawLink(frame, a, b, focus)));
  const own = frame.dev && drawClient(frame, client);
  patch(find("links", SVGElement), ...links.map(({ line }) => line), own?.line);
  patch(find("labels", SVGElement), ...links.map(({ label }) => label), own?.box);
  patch(find("nodes", SVGElement), ...members.map((member) => drawNode(frame, member, member.id === selected)));
}
