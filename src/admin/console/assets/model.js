// Facts about a frame that several panels show.

/**
 * The one state that all panels show for a member: its role, or why it cannot serve.
 * @param {Frame} frame
 * @param {Member} member
 */
export function stateOf(frame, member) {
  const { id, view, condition, reachable } = member;
  if (isIsolated(member)) return view?.role === "leader" ? "isolated leader" : "isolated";
  if (view) return lacksQuorum(member) ? "no quorum" : view.role;
  if (condition?.paused) return "paused";
  if (condition?.running === false) return "stopped";
  if (!reachable) return "unreachable";
  return id === frame.leader ? "leader" : "up";
}

/** @param {Member} member */
export function isDown({ view, condition, reachable }) {
  return !view && (!reachable || condition?.paused || condition?.running === false);
}

/**
 * Whether `dev` has isolated it. A node that merely hears from nobody may be the only one that still runs.
 * @param {Member} member
 */
export const isIsolated = ({ view, condition }) => view && condition?.isolated;

/** @param {Member} member */
const lacksQuorum = ({ state }) => state === "isolated" || state === "no_quorum";

/** @param {Member} member */
export const isAvailable = (member) => !isDown(member) && !isIsolated(member) && !lacksQuorum(member);

/** @param {ClusterView} cluster */
export const isSlowed = ({ dev }) => dev?.some(({ slowed }) => slowed) ?? false;

/**
 * The term of an entry, if it is among the last of a member's log.
 * @param {MemberView} view
 * @param {number} index
 */
export const termAt = ({ tail, last_index }, index) => tail[tail.length - 1 - (last_index - index)];

/**
 * What one member says about another.
 * @param {Member | undefined} member
 * @param {Member} other
 */
export const peerOf = (member, other) => member?.view?.peers.find(({ id }) => id === other.id);

/** @param {Frame} frame */
export const leaderOf = (frame) => frame.members.find(({ id }) => id === frame.leader);

/**
 * The worse direction's state, and the better direction's round-trip time.
 * @param {Member} a
 * @param {Member} b
 */
export function linkBetween(a, b) {
  const links = [peerOf(a, b)?.link ?? [], peerOf(b, a)?.link ?? []].flat();
  if (a.condition?.isolated || b.condition?.isolated) return { state: "down", rtt: null };
  const state = ["down", "silent", "up"].find((state) => links.some((link) => link.state === state)) ?? "unknown";
  const times = links.flatMap((link) => link.rtt_us ?? []);
  return { state, rtt: state === "up" && times.length > 0 ? Math.min(...times) : null };
}

/**
 * All shards, as the leader or another member of this one sees them. Empty without shards.
 * @param {Frame} frame
 */
export const shardsOf = (frame) =>
  leaderOf(frame)?.view?.shards ?? frame.members.find(({ view }) => view?.shards)?.view?.shards ?? [];

/** @param {Frame} frame */
export const ownShardOf = (frame) => shardsOf(frame).find(({ is_own }) => is_own);
