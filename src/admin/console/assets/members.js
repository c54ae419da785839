// The table of members, which is also the text form of the topology.

import { find, html, patch } from "./dom.js";
import { age, integer, latency, size } from "./format.js";
import { isDown, leaderOf, linkBetween, peerOf, stateOf } from "./model.js";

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
  return silence && state !== "up" ? html("b", "bad toned", `silent for ${age(silence)}`) : state;
}

/**
 * @param {Member} member
 * @param {Frame} frame
 */
function describeState(member, frame) {
  const state = stateOf(frame, member);
  const tone = state === "candidate" || !frame.leader ? "warn" : "good";
  return html("span", `dot ${isDown(member) ? "bad toned" : tone}`, state);
}

/** @type {Record<string, (member: Member, frame: Frame) => import("./dom.js").Child>} */
const COLUMNS = {
  Node: ({ id }) => html("b", {}, id),
  State: describeState,
  "Link to leader": describeLink,
  Term: ({ view }) => view?.term,
  Durable: ({ view }) => view && integer(view.durable),
  Applied: ({ view }) => view && integer(view.applied),
  Snapshot: ({ view }) => view && integer(view.snapshot_index),
  Keys: ({ view }) => view && integer(view.keys),
  Data: ({ view }) => view && size(view.bytes),
  Uptime: ({ view }) => view && age(view.at_ms - view.history.cursor.started_ms),
  Version: ({ version }) => version,
  "Client address": ({ client }) => client,
  "Peer address": ({ peer }) => peer,
};

/** @param {Frame} frame */
export function renderMembers(frame) {
  const head = html("tr", {}, ...Object.keys(COLUMNS).map((name) => html("th", { scope: "col" }, name)));
  const rows = frame.members.map((member) =>
    html("tr", {}, ...Object.values(COLUMNS).map((cell) => html("td", {}, cell(member, frame) ?? "–"))),
  );
  patch(find("members", HTMLElement), html("thead", {}, head), html("tbody", {}, ...rows));
}
