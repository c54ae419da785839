// How far one entry has come on its way from the leader's log to the data of all nodes.

import { find, html, patch } from "./dom.js";
import { count } from "./format.js";
import { termAt } from "./model.js";

/**
 * @param {Frame} frame
 * @param {EntryId} entry
 * @returns {[text: string, isDone: boolean][]} None if the frame does not tell.
 */
function stepsOf({ members }, { node, index, term }) {
  const own = members.find(({ id }) => id === node)?.view;
  if (!own || own.awaits_leader || termAt(own, index) !== term) return [];
  const voters = members.filter(({ voter }) => voter);
  const needed = Math.floor(voters.length / 2) + 1;
  // A node that is down still has what it stored.
  const views = voters.flatMap(({ known }) => (known && termAt(known.view, index) === term ? known.view : []));
  const stored = views.filter(({ durable }) => durable >= index).length;
  const applied = views.filter((view) => view.applied >= index).length;
  const isCommitted = views.some(({ commit }) => commit >= index);
  return [
    ["Appended by the leader", true],
    [`Stored on ${stored} of ${count(voters.length, "node")}`, isCommitted || stored >= needed],
    [isCommitted ? "Committed by a majority" : "Awaits confirmation", isCommitted],
    [`Applied on ${applied} of ${voters.length}`, applied > 0],
  ];
}

/**
 * @param {Frame} frame
 * @param {EntryId | undefined} entry
 */
export function renderSteps(frame, entry) {
  const steps = entry ? stepsOf(frame, entry) : [];
  const current = steps.findIndex(([, isDone]) => !isDone);
  const items = steps.map(([text, isDone], at) =>
    html("li", { class: isDone && "good", "aria-current": at === current && "step" }, text),
  );
  patch(find("steps", HTMLElement), ...items);
}
