// The table of members, which is also the text form of the topology.

import { find, html, patch, table } from "./dom.js";
import { age, integer, latency, size } from "./format.js";
import { isAvailable, leaderOf, linkBetween, peerOf, stateOf } from "./model.js";

/**
 * @param {Member} member
 * @param {Frame} frame
 */
function describeLink(member, frame) {
  const leader = leaderOf(frame);
  if (member === leader) return null;
  const { state, rtt } = leader ? linkBetween(leader, member) : { state: null, rtt: null };
  if (rtt !== null) return latency(rtt);
  const silence = peerOf(leader, member)?.link?.silent_ms;
  if (silence && state !== "up") return html("b", "bad toned", `no reply for ${age(silence)}`);
  return state === "unknown" || !isAvailable(member) ? null : state;
}

/**
 * @param {Member} member
 * @param {Frame} frame
 */
function describeState(member, frame) {
  const state = stateOf(frame, member);
  const tone = state === "candidate" || !frame.leader ? "warn" : "good";
  return html("span", `dot ${isAvailable(member) ? tone : "bad toned"}`, state);
}

/**
 * @param {Frame} frame
 * @returns {Record<string, (member: Member) => import("./dom.js").Child>}
 */
const columnsOf = (frame) => ({
  Node: ({ id }) => html("b", {}, id),
  State: (member) => describeState(member, frame),
  "Link to leader": (member) => describeLink(member, frame),
  Term: ({ view }) => view?.term,
  Durable: ({ view }) => view && integer(view.durable),
  Applied: ({ view }) => view && integer(view.applied),
  Snapshot: ({ view }) => view && integer(view.snapshot_index),
  Keys: ({ view }) => view && (view.awaits_leader ? "unknown" : integer(view.keys)),
  Data: ({ view }) => view && (view.awaits_leader ? "unknown" : size(view.bytes)),
  Uptime: ({ view }) => view && age(view.at_ms - view.history.cursor.started_ms),
  Version: ({ version }) => version,
  "Client address": ({ client }) => client,
  "Peer address": ({ peer }) => peer,
});

/** @param {Frame} frame */
export function renderMembers(frame) {
  patch(find("members", HTMLElement), ...table(columnsOf(frame), frame.members));
}
