// Facts about a frame that several panels show.

/**
 * A member's role, or why that is unknown.
 * @param {Frame} frame
 * @param {Member} member
 */
export function stateOf(frame, { id, view, condition, reachable }) {
  if (view) return view.role;
  if (condition?.paused) return "paused";
  if (condition?.running === false) return "stopped";
  if (!reachable) return "unreachable";
  return id === frame.leader ? "leader" : "connected";
}

/** @param {Member} member */
export function isDown({ view, condition, reachable }) {
  return !view && (!reachable || condition?.paused || condition?.running === false);
}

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
