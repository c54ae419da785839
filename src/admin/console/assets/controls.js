// The selected node, and the controls that `raftline dev` offers for it.

import { find, html, onClick, patch } from "./dom.js";
import { ownShardOf } from "./model.js";
import { post } from "./requests.js";
import { counterOf } from "./shards.js";

/** A browser opens six connections to a host. The stream and the buttons need one each. */
const COMMANDS_MAX = 4;
/** Long enough for each command to get an AppendEntries of its own. */
const BURST_GAP_MS = 60;

/** @param {Condition} condition */
function drawActions({ running, paused, isolated, delayed }) {
  /** @type {[label: string, enabled: boolean, title: string][]} */
  const actions = [
    ["Kill", running, "Sends SIGKILL"],
    ["Restart", true, "Starts the node again with its data"],
    paused ? ["Resume", true, "Sends SIGCONT"] : ["Pause", running, "Sends SIGSTOP"],
    ["Isolate", running && !isolated, "Drops its messages to and from all peers"],
    ["Delay", running && !delayed, "Delays and reorders the responses that it sends and receives"],
    ["Heal", isolated || delayed, "Ends isolation and delay"],
  ];
  // Unlike `disabled`, this keeps the keyboard focus on the button that was pressed.
  return actions.map(([label, enabled, title]) =>
    html("button", { title, "data-action": enabled && label.toLowerCase(), "aria-disabled": String(!enabled) }, label),
  );
}

export class Controls {
  /** @type {number | null} */
  selected = null;
  #pending = 0;
  #requests = 0;
  #target = find("target", HTMLSelectElement);
  #actions = find("actions", HTMLElement);
  #reply = find("reply", HTMLElement);

  /** @param {() => void} onChange */
  constructor(onChange) {
    /** @param {string} id */
    const select = (id) => {
      this.selected = Number(id);
      onChange();
    };
    this.#target.onchange = () => select(this.#target.value);
    onClick(find("nodes", SVGElement), "data-node", select);
    onClick(this.#actions, "data-action", async (action) => {
      select(this.#target.value);
      const node = this.selected;
      const show = this.#takeDisplay();
      show(`${action} node ${node}: ${(await post("control", { node, action })).text}`);
    });
    find("command", HTMLFormElement).onsubmit = (event) => {
      event.preventDefault();
      const [node, line] = [Number(this.#target.value), find("line", HTMLInputElement).value];
      const count = event.submitter?.id === "burst" ? COMMANDS_MAX : 1;
      const show = this.#takeDisplay();
      for (let n = 0; n < count; n++) setTimeout(() => this.#send(node, line, show), n * BURST_GAP_MS);
    };
  }

  /** @param {Frame} frame The latest one, even while the timeline is frozen. */
  render(frame) {
    const { dev = [], leader } = frame;
    const condition = dev.find(({ id }) => id === (this.selected ?? leader)) ?? dev[0];
    find("controls", HTMLElement).hidden = !condition;
    if (!condition) return;
    const shard = ownShardOf(frame);
    // The default leaves a command that the user has typed as it is.
    if (shard) find("line", HTMLInputElement).defaultValue = `INCR ${counterOf(shard)}`;
    patch(this.#target, ...dev.map(({ id }) => html("option", { value: id }, `node ${id}`)));
    if (this.#target.value !== String(condition.id)) this.#target.value = String(condition.id);
    patch(this.#actions, ...drawActions(condition));
  }

  /**
   * @param {number} node
   * @param {string} line
   * @param {(text: string) => void} show
   */
  async #send(node, line, show) {
    if (this.#pending >= COMMANDS_MAX) return show(`not sent: ${COMMANDS_MAX} commands are pending`);
    this.#pending++;
    show(`node ${node}> ${line}\n…`);
    show(`node ${node}> ${line}\n${(await post("command", { node, line })).text}`);
    this.#pending--;
  }

  /**
   * Returns a function that shows a request's outcome, until the user makes another request.
   * @returns {(text: string) => void}
   */
  #takeDisplay() {
    const request = ++this.#requests;
    return (text) => {
      if (request === this.#requests) patch(this.#reply, text);
    };
  }
}
