// The key browser of `raftline dev`: one page of a node's own state, which is refreshed every second.

import { find, html, patch, table } from "./dom.js";
import { count, integer, remaining, size } from "./format.js";
import { Browser } from "./requests.js";

const REFRESH_MS = 1000;

/** @type {Record<string, [one: string, many?: string]>} */
const ELEMENTS = { hash: ["field"], set: ["member"], zset: ["member"], stream: ["entry", "entries"] };
/** @type {Record<string, number>} */
const ESCAPES = { n: 10, r: 13, t: 9, "\\": 92 };

/**
 * The bytes of a text with the escapes in which keys are shown.
 * @param {string} text
 */
function bytesOf(text) {
  return text.split(/\\(x[0-9a-fA-F]{2}|[nrt\\])/).flatMap((part, index) => {
    if (index % 2 === 0) return [...new TextEncoder().encode(part)];
    return ESCAPES[part] ?? parseInt(part.slice(1), 16);
  });
}

/** @param {LeaseSummary} lease */
function drawLease({ id, ttl_ms, remaining_ms, keys }) {
  const text = ` ${remaining(remaining_ms)} left of ${remaining(ttl_ms)} · ${count(keys, "key")}`;
  return html("span", {}, html("span", "chip flying", id), text);
}

/** @type {Record<string, (key: KeySummary) => import("./dom.js").Child>} */
const COLUMNS = {
  Key: ({ key }) => html("code", { title: key }, key || '""'),
  Type: ({ kind }) => html("span", "chip", kind),
  Value: ({ value }) => html("code", { class: "muted", title: value }, value),
  Size: ({ kind, bytes, elements }) =>
    elements === null ? size(bytes) : `${count(elements, ...(ELEMENTS[kind] ?? ["element"]))} · ${size(bytes)}`,
  TTL: ({ ttl_ms }) => (ttl_ms === null ? null : remaining(ttl_ms)),
  Lease: ({ lease }) => lease && drawLease(lease),
  Revision: ({ revision }) => integer(revision),
};

export class Keys {
  /** @type {number[][]} The first key of each page after the first, up to the one that is shown. */
  #starts = [];
  /** @type {number[] | null} */
  #next = null;
  #node = 0;
  #prefix = find("prefix", HTMLInputElement);
  #database = find("database", HTMLSelectElement);
  #browser = new Browser();

  constructor() {
    this.#prefix.oninput = this.#database.onchange = () => this.#turnTo([]);
    find("previous-keys", HTMLElement).onclick = () => this.#turnTo(this.#starts.slice(0, -1));
    find("next-keys", HTMLElement).onclick = () => this.#next && this.#turnTo([...this.#starts, this.#next]);
  }

  /**
   * @param {Frame} frame The latest one, even while the timeline is frozen.
   * @param {number | null} selected
   */
  render({ dev, members, leader }, selected) {
    find("browser", HTMLElement).hidden = find("to-keys", HTMLElement).hidden = !dev;
    if (!dev) return;
    const ids = members.filter(({ view }) => view).map(({ id }) => id);
    this.#node = [selected, leader, ...ids].find((id) => id && ids.includes(id)) ?? 0;
    const isWaiting = members.some(({ id, view }) => id === this.#node && view?.awaits_leader);
    if (this.#node && !isWaiting) return this.#read(REFRESH_MS);
    const reason = `Node ${this.#node} waits for a leader before it applies its log, so it cannot show its keys yet.`;
    this.#show(undefined, isWaiting ? reason : "No node responds.");
    this.#node = 0;
  }

  /** @param {number[][]} starts */
  #turnTo(starts) {
    [this.#starts, this.#next] = [starts, null];
    this.#read(0);
  }

  /** @param {number} maxAgeMs */
  #read(maxAgeMs) {
    const [db, prefix] = [Number(this.#database.value), bytesOf(this.#prefix.value)];
    const [node, starts] = [this.#node, this.#starts];
    if (!node) return;
    const keys = { db, prefix, from: starts.at(-1) ?? [] };
    this.#browser.read({ node, request: { keys } }, maxAgeMs, ({ ok, text }) => {
      // Each change of the page or the filter replaces the array.
      if (node === this.#node && starts === this.#starts) this.#show(ok ? JSON.parse(text) : undefined, text);
    });
  }

  /**
   * @param {KeyPage | undefined} page
   * @param {string} failure
   */
  #show(page, failure) {
    this.#next = page?.next ?? null;
    find("previous-keys", HTMLElement).ariaDisabled = String(this.#starts.length === 0);
    find("next-keys", HTMLElement).ariaDisabled = String(!this.#next);
    patch(find("keys-source", HTMLElement), page && `on node ${this.#node}, page ${this.#starts.length + 1}`);
    const keys = page?.keys ?? [];
    patch(find("keys", HTMLElement), ...(keys.length > 0 ? table(COLUMNS, keys) : []));
    const absence = this.#prefix.value ? "No key starts with this prefix." : "No keys. Try SET greeting hello.";
    const note = this.#starts.length > 0 || this.#next ? "The keys of this page are gone." : absence;
    patch(find("keys-note", HTMLElement), keys.length === 0 && (page ? note : failure));
    this.#database.hidden = !page;
    if (page) this.#showDatabases(page.databases);
  }

  /** @param {KeyPage["databases"]} used */
  #showDatabases(used) {
    const current = this.#database.value;
    const sizes = [...new Map([[0, 0], [Number(current), 0], ...used])].sort(([a], [b]) => a - b);
    const options = sizes.map(([db, keys]) => html("option", { value: db }, `database ${db} · ${count(keys, "key")}`));
    patch(this.#database, ...options);
    if (this.#database.value !== current) this.#database.value = current;
  }
}
