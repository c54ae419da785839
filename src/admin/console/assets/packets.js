// Replays traced messages along the links, slowly enough to follow.

import { find, svg } from "./dom.js";
import { requestId } from "./format.js";
import { linkBetween } from "./model.js";
import { between, positionOf } from "./topology.js";

const FLIGHT_MS = 700;
/** Votes are drawn even beyond this. */
const PACKETS_MAX = 96;
/** Older messages are a backlog from an interruption of the stream. */
const AGE_MAX_MS = 2500;
/** A link that carries more messages of one type in a frame shows only the first. */
const BURST_MAX = 4;

const layer = find("packets", SVGElement);
const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

/** @param {Traced} message */
function kindOf({ name }) {
  if (/Vote|TimeoutNow/.test(name)) return "vote";
  return /Append|Snapshot/.test(name) ? "append" : "heartbeat";
}

/** @param {Frame} frame */
function packetsOf(frame) {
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

/** @param {Frame} frame */
export function launchPackets(frame) {
  if (reducedMotion.matches) return;
  for (const { element, kind, start, end, isLost, delay } of packetsOf(frame)) {
    if (layer.childElementCount >= PACKETS_MAX && kind !== "vote") continue;
    layer.append(element);
    const transform = [start, end].map(({ x, y }) => `translate(${x}px, ${y}px)`);
    const flight = element.animate({ transform, opacity: [1, 1, isLost ? 0 : 1] }, { duration: FLIGHT_MS, delay });
    flight.onfinish = () => element.remove();
  }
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
