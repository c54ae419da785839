// The commands in one log entry, under `raftline dev`: the newest entry, or the one that the user chose.

import { find, html, onClick, patch } from "./dom.js";
import { integer, termClass } from "./format.js";
import { leaderOf, termAt } from "./model.js";
import { Browser } from "./requests.js";

/** For a request that has failed, or an entry that may have left the log unseen. */
const RETRY_MS = 2000;

/**
 * @param {Member | undefined} member
 * @param {number} [index] By default, the last.
 * @returns {EntryId | undefined}
 */
function entryOf(member, index = member?.view?.last_index ?? 0) {
  if (!member?.view) return undefined;
  const term = termAt(member.view, index);
  return term === undefined ? undefined : { node: member.id, index, term };
}

export class Entry {
  /** @type {EntryId | undefined} */
  #chosen;
  /** @type {EntryId | undefined} */
  #shown;
  /** @type {Member[]} */
  #members = [];
  #hasFailed = false;
  #browser = new Browser();

  /** @param {() => void} onChange */
  constructor(onChange) {
    /** @param {EntryId | undefined} entry */
    const choose = (entry) => {
      this.#chosen = entry;
      onChange();
    };
    /** @param {number} offset */
    const step = (offset) => {
      const member = this.#members.find(({ id }) => id === this.#shown?.node);
      const entry = this.#shown && entryOf(member, this.#shown.index + offset);
      if (entry) choose(entry);
    };
    onClick(find("logs", HTMLElement), "data-entry", (json) => choose(JSON.parse(json)));
    find("previous-entry", HTMLElement).onclick = () => step(-1);
    find("next-entry", HTMLElement).onclick = () => step(1);
    find("newest-entry", HTMLElement).onclick = () => choose(undefined);
  }

  /**
   * Returns the entry that it shows.
   * @param {Frame} frame
   */
  render(frame) {
    this.#members = frame.members;
    const newest = entryOf(leaderOf(frame)) ?? entryOf(frame.members.find(({ view }) => view));
    const chosen = this.#chosen;
    const holder = frame.members.find(({ id }) => id === chosen?.node);
    const current = chosen ? entryOf(holder, chosen.index) : newest;
    this.#shown = frame.dev && (current ?? chosen);
    find("entry", HTMLElement).hidden = !this.#shown;
    find("newest-entry", HTMLElement).ariaDisabled = String(!this.#chosen);
    if (!this.#shown) return undefined;
    const { node, index, term } = this.#shown;
    const isReplaced = chosen && chosen.term !== term;
    patch(find("entry-note", HTMLElement), isReplaced && `replaced the entry of term ${chosen.term}`);
    const body = { node, request: { entry: { index, term } } };
    const maxAgeMs = this.#hasFailed || (holder?.view && !current) ? RETRY_MS : Infinity;
    this.#browser.read(body, maxAgeMs, (response) => this.#show({ node, index, term }, response));
    return this.#shown;
  }

  /**
   * @param {EntryId} entry
   * @param {{ ok: boolean, text: string }} response
   */
  #show({ node, index, term }, { ok, text }) {
    this.#hasFailed = !ok;
    const chip = html("span", `chip ${termClass(term)}`, `term ${term}`);
    patch(find("entry-id", HTMLElement), html("b", {}, `Entry ${integer(index)}`), ` on node ${node} `, chip);
    /** @type {string[]} */
    const lines = ok ? JSON.parse(text) : [`# ${text}`];
    const rows = lines.map((line) => html("div", /^ *#/.test(line) ? "muted" : "", line));
    patch(find("entry-commands", HTMLElement), ...rows);
  }
}
