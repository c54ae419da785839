// The table of all shards. The other panels show only the shard that serves the page.

import { find, html, patch, table } from "./dom.js";
import { integer, size } from "./format.js";
import { leaderOf } from "./model.js";

const TONES = { up: "good", electing: "warn", fenced: "warn", failed: "bad toned" };

/** @type {Record<string, (shard: ShardView) => import("./dom.js").Child>} */
const COLUMNS = {
  Slots: (shard) => html("b", {}, shard.slots, shard.is_own && " (this shard)"),
  State: ({ state }) => html("span", `dot ${TONES[state]}`, state),
  Leader: ({ leader }) => leader,
  Term: ({ term }) => term,
  Running: (shard) => `${shard.members_up} of ${shard.members.length}`,
  Keys: ({ keys }) => integer(keys),
  Data: ({ bytes }) => size(bytes),
  Members: ({ members }) => members.join(", "),
};

/** @param {Frame} frame */
export function renderShards(frame) {
  const shards = (leaderOf(frame)?.view ?? frame.members.find(({ view }) => view?.shards)?.view)?.shards ?? [];
  find("sharding", HTMLElement).hidden = shards.length === 0;
  patch(find("shards", HTMLElement), ...table(COLUMNS, shards));
}
