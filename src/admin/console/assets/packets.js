// Replays traced messages along the links, slowly enough to follow.

import { find, svg } from "./dom.js";
import { requestId } from "./format.js";
import { isSlowed, leaderOf, linkBetween, peerOf, termAt } from "./model.js";
import { between, clientPosition, positionOf } from "./topology.js";

const FLIGHT_MS = 700;
/** Votes are drawn even beyond this. */
const PACKETS_MAX = 96;
/** Older messages are a backlog from an interruption of the stream. */
const AGE_MAX_MS = 2500;
/** A link that carries more messages of one type in a frame shows only the first. */
const BURST_MAX = 4;
const LABEL_MAX_CHARACTERS = 20;

const layer = find("packets", SVGElement);
const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

/** @param {Traced} message */
function kindOf({ name }) {
  if (/Vote|TimeoutNow/.test(name)) return "vote";
  return /Append|Snapshot/.test(name) ? "append" : "heartbeat";
}

/**
 * @typedef {object} Packet
 * @property {Element} element
 * @property {string} kind
 * @property {Point} start
 * @property {Point} end
 * @property {boolean} [isLost]
 * @property {number} [delay]
 * @property {string} [key] Identifies a packet that several frames show.
 */

/**
 * @param {string} classes
 * @param {string} label
 */
function drawLabelled(classes, label) {
  return svg("g", `packet large ${classes}`, svg("circle", { r: 7 }), svg("text", { class: "halo", y: -16 }, label));
}

/**
 * In slow motion, the appends and responses that are in flight now. A trace has a response only after its arrival.
 * @param {Frame} frame
 * @returns {Packet[]}
 */
function slowedPacketsOf(frame) {
  const leader = leaderOf(frame);
  return frame.members.flatMap((member) => {
    const [own, view] = [leader?.view, member.view];
    if (!leader || !own || !view || linkBetween(leader, member).state !== "up") return [];
    const [here, there] = [positionOf(frame, leader), positionOf(frame, member)];
    return (peerOf(leader, member)?.progress?.requests ?? []).map(({ id, last_index: index }) => {
      const isStored = view.durable >= index && termAt(view, index) === termAt(own, index);
      const element = isStored ? drawLabelled("append response", "stored") : drawLabelled("append", `entry ${index}`);
      const [start, end] = isStored ? [there, here] : [here, there];
      return { element, kind: "append", start, end, key: `${id} ${isStored}` };
    });
  });
}

/**
 * Slow motion leaves out the heartbeats, which would hide a write.
 * @param {Frame} frame
 */
function packetsOf(frame) {
  const traced = tracedPacketsOf(frame);
  return isSlowed(frame) ? [...traced.filter(({ kind }) => kind === "vote"), ...slowedPacketsOf(frame)] : traced;
}

/**
 * @param {Frame} frame
 * @returns {Packet[]}
 */
function tracedPacketsOf(frame) {
  return frame.members.flatMap(({ view }) => {
    const recent = view?.history.messages.filter(({ at_ms }) => view.at_ms - at_ms < AGE_MAX_MS) ?? [];
    return recent.flatMap((message) => {
      const [from, to] = [message.from, message.to].map((id) => frame.members.find((member) => member.id === id));
      const alike = recent.filter((m) => m.from === message.from && m.to === message.to && m.name === message.name);
      const isSampled = alike.length > BURST_MAX;
      if (!from || !to || (isSampled && message !== alike[0])) return [];
      const isResponse = message.name.endsWith("Response");
      const kind = kindOf(message);
      const element = svg(
        "g",
        `packet ${kind} ${isResponse ? "response" : ""} ${message.rejected ? "rejected" : ""}`,
        svg("circle", { r: kind === "heartbeat" ? 2.5 : 5 }, svg("title", {}, message.name)),
        message.append && !isSampled && svg("text", { class: "halo", y: -13 }, requestId(message.append.id)),
      );
      const [start, end] = [positionOf(frame, from), positionOf(frame, to)];
      const isLost = !isResponse && linkBetween(from, to).state !== "up";
      // A response starts when its request, which is slowed down too, has arrived.
      const delay = message.at_ms - (recent[0]?.at_ms ?? 0) + (isResponse ? FLIGHT_MS : 0);
      return { element, kind, start, end: between(start, end, isLost ? 0.5 : 1), isLost, delay };
    });
  });
}

/** @param {Packet} packet */
function launch({ element, kind, start, end, isLost, delay }) {
  if (reducedMotion.matches || (layer.childElementCount >= PACKETS_MAX && kind !== "vote")) return;
  layer.append(element);
  const transform = [start, end].map(({ x, y }) => `translate(${x}px, ${y}px)`);
  const flight = element.animate({ transform, opacity: [1, 1, isLost ? 0 : 1] }, { duration: FLIGHT_MS, delay });
  flight.onfinish = () => element.remove();
}

/**
 * @param {Frame} frame
 * @param {Frame | undefined} previous
 */
export function launchPackets(frame, previous) {
  const launched = new Set(previous && isSlowed(previous) ? slowedPacketsOf(previous).map(({ key }) => key) : []);
  for (const packet of packetsOf(frame)) if (!launched.has(packet.key)) launch(packet);
}

/**
 * In slow motion, draws a command or a reply of the command box, and returns a promise of its arrival.
 * @param {Frame} frame
 * @param {number} node
 * @param {string} text
 * @param {boolean} isReply
 */
export function launchClientPacket(frame, node, text, isReply) {
  const member = frame.members.find(({ id }) => id === node);
  if (!member || !isSlowed(frame)) return undefined;
  const label = text.length > LABEL_MAX_CHARACTERS ? `${text.slice(0, LABEL_MAX_CHARACTERS)}…` : text;
  const [here, there] = [clientPosition(frame), positionOf(frame, member)];
  // Clear of the shapes at both ends, which would cover it.
  const [near, far] = [between(here, there, 0.12), between(here, there, 0.72)];
  const [start, end] = isReply ? [far, near] : [near, far];
  launch({ element: drawLabelled(isReply ? "client response" : "client", label), kind: "client", start, end });
  return new Promise((resolve) => setTimeout(resolve, FLIGHT_MS));
}

/**
 * Replaces all packets with those of a frozen frame, at rest near their senders.
 * @param {Frame | undefined} frame
 */
export function freezePackets(frame) {
  layer.replaceChildren();
  for (const { element, start, end } of frame ? packetsOf(frame) : []) {
    const { x, y } = between(start, end, 0.33);
    element.setAttribute("transform", `translate(${x} ${y})`);
    element.classList.add("frozen");
    layer.append(element);
  }
}
