// The health banner: the verdict, the latest election, and the problems of STATUS with their remedies.

import { find, html, patch } from "./dom.js";
import { age, integer, nodes } from "./format.js";
import { isAvailable, isDown, leaderOf, linkBetween, peerOf, shardsOf } from "./model.js";

const banner = find("banner", HTMLElement);

/** @typedef {{ tone: string, title: string, text: string }} Verdict */

/**
 * @param {Frame} frame
 * @returns {Verdict}
 */
function verdictOf(frame) {
  const voters = frame.members.filter(({ voter }) => voter);
  const needed = Math.floor(voters.length / 2) + 1;
  const own = frame.members.find(({ id }) => id === frame.observer);
  if (own && !peerOf(own, own)) {
    return { tone: "warn", title: "Not a member", text: "Open the console of a member to see the cluster's health." };
  }
  if (frame.members.every(isDown)) return { tone: "bad", title: "Down", text: "No node responds." };
  if (frame.health === "no_quorum") {
    const scope = frame.observer ? ` through node ${frame.observer}` : "";
    const text = `Writes and consistent reads${scope} fail until ${needed} of ${voters.length} voters are in contact.`;
    return { tone: "bad", title: "No quorum", text };
  }
  const leader = leaderOf(frame);
  if (frame.health === "leaderless" || (leader && !isAvailable(leader))) {
    const former = leader ? `Node ${leader.id} has led term ${frame.term}, but can no longer serve. ` : "";
    return { tone: "bad", title: "No leader", text: `${former}A quorum is connected. Requests wait for an election.` };
  }
  const lost = frame.members.filter(
    (member) => isDown(member) || (leader && ["down", "silent"].includes(linkBetween(leader, member).state)),
  );
  const cutOff = lost.filter((member) => member !== leader);
  if (cutOff.length > 0) {
    const left = voters.filter((voter) => !cutOff.includes(voter)).length;
    const margin = `It has ${left} of ${voters.length} voters, and needs ${needed}.`;
    const text = `The leader cannot reach ${nodes(cutOff.map(({ id }) => id))}. ${margin}`;
    return { tone: "warn", title: "Degraded", text };
  }
  const failed = shardsOf(frame).filter(({ state, is_own }) => state === "failed" && !is_own);
  if (failed.length > 0) {
    const title = failed.length > 1 ? `${failed.length} other shards are down` : "Another shard is down";
    const text = `Slots ${failed.map(({ slots }) => slots).join(", ")} are unavailable. This shard serves its keys.`;
    return { tone: "warn", title, text };
  }
  if (frame.health === "healthy") {
    return { tone: "good", title: "Healthy", text: tolerance(voters.length - needed) };
  }
  const spare = leader?.view?.protection.failures_tolerated;
  const text = "The cluster has a leader, but a member or link needs attention.";
  return { tone: "warn", title: "Degraded", text: spare === undefined ? text : `${text} ${tolerance(spare)}` };
}

/** @param {number} spare */
function tolerance(spare) {
  return `The cluster tolerates ${spare || "no"} node failure${spare === 1 ? "" : "s"}.`;
}

/**
 * The settings that protect the data, as the leader has them.
 * @param {Frame} frame
 */
function protectionOf(frame) {
  const protection = leaderOf(frame)?.view?.protection;
  if (!protection) return undefined;
  const { delivery, eviction_policy: policy, cache_databases: caches, read_mode: reads } = protection;
  const databases = `database${caches.length === 1 ? "" : "s"} ${caches.join(", ")}`;
  const eviction = policy ? `from ${caches.length > 0 ? databases : "every database"} (${policy})` : "nothing";
  return html("p", { id: "protection" }, `Delivery ${delivery} · evicts ${eviction} · ${reads} reads`);
}

/**
 * Lists a problem, a warning or a bulk deletion once, even if several members report it with different durations.
 * @param {Frame} frame
 */
function problemsOf(frame) {
  /** @type {Map<string, { text: string, ids: number[] }>} */
  const groups = new Map();
  for (const { id, view } of frame.members) {
    for (const text of view?.problems.concat(view.deletion ?? [], view.protection.warnings ?? []) ?? []) {
      const key = text.replace(/ for \d+ s/, "");
      groups.set(key, { text, ids: [...(groups.get(key)?.ids ?? []), id] });
    }
  }
  return [...groups.values()].map(({ text, ids }) => {
    // The remedy follows the first colon outside parentheses.
    const [, fault = text, remedy] = /^(.*?)(: (?![^(]*\)).*)$/s.exec(text) ?? [];
    const [, what = fault, cause] = /^(.*?)( \(.*\))$/s.exec(fault) ?? [];
    const source = html("small", {}, `reported by ${nodes(ids)}`);
    return html("li", {}, html("span", {}, html("b", {}, what), cause, remedy), source);
  });
}

/**
 * Explains why a node that has just started shows less than it has stored.
 * @param {Frame} frame
 */
function waitingOf({ members }) {
  const ids = members.filter(({ view }) => view?.awaits_leader).map(({ id }) => id);
  if (ids.length === 0) return undefined;
  const [waits, applies] = ids.length === 1 ? ["waits", "it applies its log"] : ["wait", "they apply their logs"];
  const what = html("b", {}, `${nodes(ids)} ${waits} for a leader before ${applies}`);
  const why = ": after a restart, only a leader can tell which entries are committed";
  return html("li", {}, html("span", {}, what, why));
}

/**
 * @param {Verdict} verdict
 * @param {import("./dom.js").Child[]} details
 */
function show({ tone, title, text }, ...details) {
  banner.className = `card ${tone}`;
  document.title = `${title} · raftline`;
  const sign = html("span", { class: "sign", "aria-hidden": "true" }, tone === "good" ? "✓" : "!");
  const words = html("div", {}, html("h2", { "aria-live": "polite" }, title), html("p", {}, text));
  patch(banner, html("div", "verdict", sign, words), ...details);
}

/**
 * @param {Frame} frame
 * @param {TimelineEvent[]} events
 */
export function renderBanner(frame, events) {
  const election = events.findLast(({ kind, term }) => kind === "elected" && term === frame.term);
  const views = frame.members.flatMap(({ view }) => view ?? []);
  const commits = views.filter((view) => !view.awaits_leader).map(({ commit }) => commit);
  const verdict = verdictOf(frame);
  const figures = Object.entries({
    Leader: frame.leader && verdict.tone !== "bad" ? `node ${frame.leader}` : "none",
    Term: views.length > 0 ? frame.term : "–",
    Commit: commits.length > 0 ? integer(Math.max(...commits)) : "–",
    Available: `${frame.members.filter(isAvailable).length} of ${frame.members.length}`,
  });
  const problems = [waitingOf(frame) ?? [], problemsOf(frame)].flat();
  show(
    verdict,
    html("dl", {}, ...figures.map(([name, value]) => html("div", {}, html("dt", {}, name), html("dd", {}, value)))),
    html("ul", { id: "problems", hidden: problems.length === 0 && "", tabindex: 0 }, ...problems),
    protectionOf(frame),
    election &&
      election.receivedAt <= frame.at &&
      html(
        "p",
        { id: "election" },
        html("span", {}, `term ${election.term}: ${election.text}`),
        html("small", {}, `last election, ${age(frame.at - election.at_ms)} ago`),
      ),
  );
}

/**
 * Replaces the verdict, which can no longer be trusted.
 * @param {Frame | undefined} last
 * @param {string} reason
 */
export function renderOutage(last, reason) {
  if (!last) return show({ tone: reason && "bad", title: reason ? "No data" : "Connecting", text: reason });
  const advice = last.dev ? "Check that raftline dev is running." : "Try the console of another member.";
  const text = `The last update was ${age(Date.now() - last.at)} ago. ${reason} ${advice}`;
  show({ tone: "bad", title: "Stale data", text });
}
