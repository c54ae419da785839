// The one connection of the command box, and its latest exchange as netcat would show it.

import { post } from "./requests.js";

/** Long enough for each command to get an AppendEntries of its own. */
const BURST_GAP_MS = 60;
const LINES_MAX = 1000;
const LINE_MAX_CHARACTERS = 16_384;
/** The commands that change what later ones on their connection do. */
const SETTINGS = ["AUTH", "MULTI", "READ", "SELECT", "WATCH"];
/** @type {Map<string, string[]>} The commands that end some of those. */
const ENDS = new Map([
  ["EXEC", ["MULTI", "WATCH"]],
  ["DISCARD", ["MULTI", "WATCH"]],
  ["UNWATCH", ["WATCH"]],
  ["RESET", SETTINGS],
  ["QUIT", SETTINGS],
]);

/**
 * @typedef {object} Connection
 * @property {string} id
 * @property {number} node
 * @property {number} pending The commands that have no reply yet.
 * @property {number} elements The lines that the current reply still lacks.
 */

/** @typedef {(node: number, text: string, isReply: boolean) => Promise<unknown> | undefined} Carrier */

export class Client {
  /** @type {string[]} */
  lines = [];
  /** @type {Connection | undefined} */
  connection;
  /** @type {Set<string>} The names in SETTINGS that the user expects to be in effect. */
  #settings = new Set();
  #queue = Promise.resolve();
  #onChange;
  #carry;

  /**
   * @param {() => void} onChange
   * @param {Carrier} carry Draws a message. The message waits for the promise, if there is one.
   */
  constructor(onChange, carry) {
    this.#onChange = onChange;
    this.#carry = carry;
    // A blocked pop would otherwise still take an element.
    addEventListener("pagehide", () => this.#close("closed the connection"));
  }

  get isWaiting() {
    return Boolean(this.connection?.pending);
  }

  /**
   * Sends copies of a line after all earlier lines, without waiting for replies.
   * @param {number} node
   * @param {string} line
   * @param {number} count
   */
  send(node, line, count) {
    this.#queue = this.#queue.then(async () => {
      this.clear();
      const connection = this.connection?.node === node ? this.connection : await this.#open(node);
      if (!connection) return;
      this.#noteSetting(line);
      await Promise.all(Array.from({ length: count }, (_, n) => this.#write(connection, line, n * BURST_GAP_MS)));
    });
  }

  disconnect() {
    this.#settings.clear();
    this.clear();
    this.#close("closed the connection");
  }

  /** Forgets the exchange, unless a reply is still to come. */
  clear() {
    if (!this.isWaiting) this.lines = [];
  }

  /** @param {number} node */
  async #open(node) {
    this.#close("closed the connection");
    if (this.#settings.size > 0) {
      // A command that is meant for a transaction, or for another database, must not run without it.
      const names = [...this.#settings].join(" and ");
      this.#settings.clear();
      return this.#print(`(not sent: ${names} ended with the last connection; send it again to use a new one)`);
    }
    const { ok, text } = await post("client", { open: { node } });
    if (!ok) return this.#print(`(not sent: cannot connect to node ${node}: ${text})`);
    this.connection = { id: text, node, pending: 0, elements: 0 };
    this.#receive(this.connection);
    return this.connection;
  }

  /** @param {string} line */
  #noteSetting(line) {
    const name = /\w+/.exec(line)?.[0].toUpperCase() ?? "";
    if (SETTINGS.includes(name)) this.#settings.add(name);
    for (const ended of ENDS.get(name) ?? []) this.#settings.delete(ended);
  }

  /**
   * @param {Connection} connection
   * @param {string} line
   * @param {number} delayMs
   */
  async #write(connection, line, delayMs) {
    connection.pending++;
    this.#print(`node ${connection.node}> ${line}`);
    if (delayMs > 0) await new Promise((resolve) => setTimeout(resolve, delayMs));
    await this.#carry(connection.node, line, false);
    const { ok, text } = await post("client", { send: { id: connection.id, line } });
    if (!ok && connection === this.connection) this.#close("lost the connection", text);
  }

  /** @param {Connection} connection */
  async #receive(connection) {
    const decoder = new TextDecoder();
    let partial = "";
    while (connection === this.connection) {
      const { ok, text, bytes } = await post("client", { receive: { id: connection.id } });
      const lines = ok ? (partial + decoder.decode(bytes, { stream: true })).split("\n") : [];
      partial = lines.pop()?.slice(0, LINE_MAX_CHARACTERS + 1) ?? "";
      if (lines[0]) await this.#carry(connection.node, lines[0].trimEnd(), true);
      if (connection !== this.connection) return;
      if (!ok) return this.#close("lost the connection", text);
      for (const line of lines) {
        // Each line is one element, and that of an array announces more.
        connection.elements = Math.max(0, connection.elements - 1) + Number(/^[*>](\d+)/.exec(line)?.[1] ?? 0);
        if (connection.elements === 0) connection.pending = Math.max(0, connection.pending - 1);
      }
      this.#print(...lines.slice(-LINES_MAX - 1).map((line) => line.replace(/\r$/, "")));
    }
  }

  /**
   * @param {string} what
   * @param {string} [reason]
   */
  #close(what, reason) {
    if (!this.connection) return;
    const { id, node, pending } = this.connection;
    this.connection = undefined;
    post("client", { close: { id } }, { keepalive: true });
    const doubt = pending > 0 ? "; a command without a reply may still take effect" : "";
    this.#print(`(${what} to node ${node}${reason ? `: ${reason}` : ""}${doubt})`);
  }

  /**
   * @param {string[]} lines
   * @returns {undefined}
   */
  #print(...lines) {
    for (const line of lines) {
      this.lines.push(line.length > LINE_MAX_CHARACTERS ? `${line.slice(0, LINE_MAX_CHARACTERS)} (truncated)` : line);
    }
    if (this.lines.length > LINES_MAX) this.lines = ["(truncated)", ...this.lines.slice(1 - LINES_MAX)];
    this.#onChange();
  }
}
