// The table of all shards. The other panels show only the shard that serves the page.

import { find, html, patch, table } from "./dom.js";
import { integer, size } from "./format.js";
import { ownShardOf, shardsOf } from "./model.js";

const TONES = { up: "good", electing: "warn", fenced: "warn", failed: "bad toned" };
/** From a node's client port to its admin port, with the default ports. */
const DEFAULT_DISTANCE = 2;

/** @type {Record<string, (shard: ShardView) => import("./dom.js").Child>} */
const COLUMNS = {
  State: ({ state }) => html("span", `dot ${TONES[state]}`, state),
  Leader: ({ leader }) => leader,
  Term: ({ term }) => term,
  Running: (shard) => `${shard.members_up} of ${shard.members.length}`,
  Keys: ({ keys }) => integer(keys),
  Data: ({ bytes }) => size(bytes),
  Members: ({ members }) => members.join(", "),
};

/** @param {string | undefined} address */
function split(address = "") {
  const [, host = "", port] = /^([\w.-]+|\[[\da-f:.]+\]):(\d+)$/i.exec(address) ?? [];
  return { host, port: Number(port) };
}

/**
 * Nodes advertise no admin address, so this assumes that all have the same distance from their client port to it.
 * @param {Frame} frame
 * @param {ShardView} shard
 */
function consoleOf(frame, shard) {
  const observer = frame.members.find(({ id }) => id === frame.observer);
  const own = split(frame.dev ? ownShardOf(frame)?.members[0] : observer?.client);
  const other = split((!frame.dev && shard.leader) || shard.members[0]);
  // Through a tunnel or a proxy, the page's port says nothing about the node's.
  const distance = frame.dev || own.host === location.hostname ? Number(location.port) - own.port : DEFAULT_DISTANCE;
  const port = other.port + distance;
  return port > 0 && `http://${frame.dev ? location.hostname : other.host}:${port}/`;
}

/** @param {Frame} frame */
export function renderShards(frame) {
  const shards = shardsOf(frame);
  /** @param {ShardView} shard */
  const Slots = (shard) =>
    shard.is_own
      ? html("b", {}, `${shard.slots} (this shard)`)
      : html("a", { href: consoleOf(frame, shard), title: "Open this shard's console" }, shard.slots);
  find("sharding", HTMLElement).hidden = shards.length === 0;
  patch(find("shards", HTMLElement), ...table({ Slots, ...COLUMNS }, shards));
}

/**
 * The hash slot of an ASCII key without a tag: its CRC-16/XMODEM, modulo the number of slots.
 * @param {string} key
 */
function slotOf(key) {
  let crc = 0;
  for (const letter of key) {
    crc ^= letter.charCodeAt(0) << 8;
    for (let bit = 0; bit < 8; bit++) crc = ((crc << 1) ^ (crc & 0x8000 ? 0x1021 : 0)) & 0xffff;
  }
  return crc % 16384;
}

/**
 * The first of `counter`, `counter1` and so on that the shard owns.
 * @param {ShardView} shard
 */
export function counterOf({ slots }) {
  const [first = 0, last = first] = slots.split("-").map(Number);
  for (let number = 0; ; number++) {
    const key = `counter${number || ""}`;
    if (first <= slotOf(key) && slotOf(key) <= last) return key;
  }
}
