// Accumulates the stream into bounded histories of frames, events and samples.

import { isSlowed } from "./model.js";

const FRAMES_MAX = 1200;
const EVENTS_MAX = 4000;
const SAMPLES_MAX_AGE_MS = 600_000;
const RESPONSES_MAX = 4;
/** A smaller difference between two clocks may be time in transit, and correcting it would reorder events. */
const SKEW_MIN_MS = 2500;

export class Recording {
  /** @type {Frame[]} */
  frames = [];
  /** @type {TimelineEvent[]} */
  events = [];
  /** @type {Sample[]} */
  samples = [];

  /**
   * @param {ClusterView} cluster
   * @param {number} at
   */
  add(cluster, at) {
    const previous = this.frames.at(-1);
    const traced = cluster.members.flatMap(({ view }) => view?.history.messages ?? []);
    // In slow motion, the leader keeps checking whether a write has arrived. Those responses would bury the real one.
    const messages = isSlowed(cluster) ? traced.filter(isNews) : traced;
    // With all of its nodes stopped, dev knows no membership.
    const listed = cluster.members.length > 0 ? cluster.members : (cluster.dev ?? []).map(placeholder);
    const reference = listed.find(({ view }) => view)?.view?.at_ms ?? at;
    const members = listed.map((member) => {
      const { id, view } = member;
      const before = previous?.members.find((old) => old.id === id);
      if (view) this.#absorb(id, view, before?.known?.view, at, skew(at, reference) + skew(reference, view.at_ms));
      const earlier = before && previous?.term === cluster.term ? before.responses : [];
      const responses = messages.filter(({ from, name }) => from === id && name === "AppendEntriesResponse");
      return {
        ...member,
        known: view ? { view, at } : before?.known,
        condition: cluster.dev?.find((condition) => condition.id === id),
        responses: [...earlier, ...responses].slice(-RESPONSES_MAX),
      };
    });
    const frame = { ...cluster, at, members };
    this.frames = [...this.frames, frame].slice(-FRAMES_MAX);
    this.events = this.events.sort((a, b) => a.at_ms - b.at_ms).slice(-EVENTS_MAX);
    this.samples = this.samples.filter((sample) => at - sample.at_ms < SAMPLES_MAX_AGE_MS);
    return frame;
  }

  /**
   * The frame that brought an event, or the oldest one that is left.
   * @param {TimelineEvent} event
   */
  frameOf(event) {
    return this.frames.find(({ at }) => at >= event.receivedAt);
  }

  /**
   * Adds a member's history, without the part that a new stream repeats.
   * @param {number} node
   * @param {MemberView} view
   * @param {MemberView | undefined} before
   * @param {number} receivedAt
   * @param {number} shift Converts the member's clock to the browser's.
   */
  #absorb(node, view, before, receivedAt, shift) {
    const { cursor, events, samples } = view.history;
    const seen = before?.history.cursor.started_ms === cursor.started_ms ? before.history.cursor : undefined;
    events.forEach((event, index) => {
      const position = cursor.events - events.length + index;
      if (position < (seen?.events ?? 0)) return;
      const key = `${node}-${cursor.started_ms}-${position}`;
      this.events.push({ ...event, at_ms: event.at_ms + shift, key, node, receivedAt });
    });
    const fresh = samples.filter((_, index) => cursor.samples - samples.length + index >= (seen?.samples ?? 0));
    this.samples.push(...fresh.map((sample) => ({ ...sample, at_ms: sample.at_ms + shift })));
  }
}

/** @param {Traced} response */
const isNews = ({ rejected, append }) => rejected || append?.match_after !== append?.match_before;

/**
 * @param {number} ours
 * @param {number} theirs
 */
function skew(ours, theirs) {
  return Math.abs(ours - theirs) < SKEW_MIN_MS ? 0 : ours - theirs;
}

/**
 * @param {Condition} condition
 * @returns {ClusterMember}
 */
function placeholder({ id }) {
  return { id, voter: true, peer: "", client: "", version: null, reachable: false, state: "down", view: null };
}
