// The members' events on one timeline. Freezing it, or stepping through it, chooses the frame that all panels show.

import { find, html, onClick, patch } from "./dom.js";
import { clock, date, termClass } from "./format.js";

const ROWS_MAX = 200;
/** Older events show their date instead of milliseconds. */
const RECENT_MS = 12 * 3600 * 1000;
/** Every member records these, so they are shown on request. */
const VERBOSE = new Set(["pre_vote", "vote", "term", "following", "peer_up"]);
/** Several members notice the same change within ECHO_MS. */
const SHARED = new Set(["leader_lost", "peer_lost", "membership"]);
const ECHO_MS = 1500;

/** @type {Record<string, string>} */
const TONES = {
  elected: "good",
  leader_lost: "warn",
  disk_stalled: "bad",
  peer_lost: "bad",
  stepped_down: "warn",
  truncated: "warn",
};

/**
 * Drops the verbose kinds, and events that another member has just reported in the same words.
 * @param {TimelineEvent[]} events
 */
function summarize(events) {
  /** @type {Map<string, TimelineEvent>} */
  const shown = new Map();
  return events.filter((event) => {
    const first = SHARED.has(event.kind) && shown.get(event.text);
    if (first && first.node !== event.node && event.at_ms - first.at_ms < ECHO_MS) return false;
    shown.set(event.text, event);
    return !VERBOSE.has(event.kind);
  });
}

export class Timeline {
  /** @type {Frame | undefined} The frame to show instead of the latest. */
  frozen;
  /** @type {TimelineEvent | undefined} */
  current;
  /** @type {TimelineEvent[]} The events at the time of freezing. */
  #held = [];
  #list = find("events", HTMLElement);
  #verbose = find("verbose", HTMLInputElement);
  #freeze = find("freeze", HTMLElement);
  #recording;
  #onChange;

  /**
   * @param {import("./recording.js").Recording} recording
   * @param {() => void} onChange
   */
  constructor(recording, onChange) {
    this.#recording = recording;
    this.#onChange = onChange;
    this.#verbose.onchange = onChange;
    this.#freeze.onclick = () => this.#show(this.frozen ? undefined : recording.frames.at(-1));
    find("earlier", HTMLElement).onclick = () => this.#step(1);
    find("later", HTMLElement).onclick = () => this.#step(-1);
    onClick(this.#list, "data-key", (key) => this.#select(this.#rows().find((event) => event.key === key)));
    document.addEventListener("keydown", ({ key, target, altKey, metaKey }) => {
      if (key === "Escape") this.#show(undefined);
      if (altKey || metaKey || (target instanceof Element && target.matches("#line, #prefix, select, .scroll"))) return;
      if (key === "ArrowLeft") this.#step(1);
      if (key === "ArrowRight") this.#step(-1);
    });
  }

  render() {
    const rows = this.#rows().map((event) =>
      html(
        "li",
        { class: event.kind, "data-key": event.key, "aria-current": event === this.current && "true" },
        html("time", {}, (Date.now() - event.at_ms < RECENT_MS ? clock : date)(event.at_ms)),
        html("span", `dot ${TONES[event.kind] ?? ""}`, `node ${event.node}`),
        html("span", `chip ${termClass(event.term)}`, `term ${event.term}`),
        html("p", {}, event.text),
      ),
    );
    patch(this.#list, ...rows);
    patch(this.#freeze, this.frozen ? "Go live" : "Freeze");
    this.#freeze.classList.toggle("primary", Boolean(this.frozen));
  }

  /** Newest first. */
  #rows() {
    const events = this.frozen ? this.#held : this.#recording.events;
    return (this.#verbose.checked ? events : summarize(events)).slice(-ROWS_MAX).reverse();
  }

  /** @param {number} offset */
  #step(offset) {
    const rows = this.#rows();
    this.#select(rows[rows.findIndex((event) => event === this.current) + offset]);
  }

  /** @param {TimelineEvent | undefined} event */
  #select(event) {
    if (!event) return;
    this.#show(this.#recording.frameOf(event), event);
    this.#list.querySelector("[aria-current]")?.scrollIntoView({ block: "nearest" });
  }

  /**
   * @param {Frame | undefined} frame
   * @param {TimelineEvent} [event]
   */
  #show(frame, event) {
    if (!this.frozen) this.#held = [...this.#recording.events];
    this.frozen = frame;
    this.current = event;
    this.#onChange();
  }
}
