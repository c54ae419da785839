// Connects the event stream to the panels.

import { renderBanner, renderOutage } from "./banner.js";
import { renderCharts } from "./charts.js";
import { connect } from "./connection.js";
import { Controls } from "./controls.js";
import { find, html, patch } from "./dom.js";
import { Entry } from "./entry.js";
import { age, clock } from "./format.js";
import { Keys } from "./keys.js";
import { renderLogs } from "./logs.js";
import { renderMembers } from "./members.js";
import { ownShardOf } from "./model.js";
import { freezePackets, launchClientPacket, launchPackets } from "./packets.js";
import { renderProxies } from "./proxies.js";
import { Recording } from "./recording.js";
import { renderResources } from "./resources.js";
import { renderShards } from "./shards.js";
import { renderSteps } from "./steps.js";
import { Timeline } from "./timeline.js";
import { renderTopology } from "./topology.js";

const STALE_MS = 3000;

const panels = find("panels", HTMLElement);
const recording = new Recording();
const controls = new Controls(render, (node, text, isReply) => {
  const frame = recording.frames.at(-1);
  return frame && !timeline.frozen ? launchClientPacket(frame, node, text, isReply) : undefined;
});
const entry = new Entry(render);
const keys = new Keys();
const timeline = new Timeline(recording, () => {
  freezePackets(timeline.frozen);
  render();
});
let failure = "";
let slots = "";
/** @type {string | null | undefined} */
let clusterId;

const isStale = () => Date.now() - (recording.frames.at(-1)?.at ?? 0) > STALE_MS;

/**
 * Whether another cluster has taken this address. A new one has no ID until its first election.
 * @param {ClusterView} cluster
 */
function isAnotherCluster({ members, term }) {
  const views = members.flatMap(({ view }) => view ?? []);
  const id = views.find(({ cluster_id }) => cluster_id)?.cluster_id;
  clusterId ??= id;
  return id ? id !== clusterId : Boolean(clusterId) && views.length > 0 && term === 0;
}

function drawMode() {
  const { frozen, current } = timeline;
  if (!frozen) return isStale() ? html("span", "chip dot bad", "Disconnected") : html("span", "chip dot good", "Live");
  // The page has no frame of an event that happened while it was not watching.
  const gap = current ? frozen.at - current.at_ms : 0;
  return html("span", "chip dot warn", `Frozen at ${clock(frozen.at)}`, gap > 1000 && `, ${age(gap)} after the event`);
}

function render() {
  const latest = recording.frames.at(-1);
  if (!latest) return renderOutage(undefined, failure);
  const frame = timeline.frozen ?? latest;
  const isOutage = isStale() && !timeline.frozen;
  panels.hidden = false;
  panels.classList.toggle("stale", isOutage);
  find("sharding", HTMLElement).classList.toggle("stale", isOutage);
  // A shard whose nodes are all down cannot name itself.
  slots = ownShardOf(frame)?.slots ?? slots;
  const name = `${frame.dev ? "dev cluster" : frame.cluster}${slots && `, shard ${slots}`}`;
  patch(find("source", HTMLElement), frame.dev ? name : `${name}, seen from node ${frame.observer}`);
  patch(find("mode", HTMLElement), drawMode());
  if (isOutage) renderOutage(latest, failure);
  else renderBanner(frame, recording.events);
  const shown = entry.render(frame);
  renderLogs(frame, shown);
  renderSteps(frame, shown);
  renderTopology(frame, controls.selected, controls.client);
  renderCharts(frame, recording.samples, recording.events);
  renderMembers(frame);
  renderProxies(frame);
  renderShards(frame);
  renderResources(frame, recording.frames);
  keys.render(latest, controls.selected);
  timeline.render();
  controls.render(latest);
}

connect(
  (view) => {
    // No event, entry or chart of the former cluster applies to it.
    if (isAnotherCluster(view)) return location.reload();
    failure = "";
    const frame = recording.add(view, Date.now());
    if (!timeline.frozen) launchPackets(frame, recording.frames.at(-2));
    render();
  },
  (reason) => (failure = reason),
);
setInterval(() => isStale() && !document.hidden && render(), 500);
addEventListener("resize", render);
render();
