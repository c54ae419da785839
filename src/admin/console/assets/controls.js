// The selected node, and the controls that `raftline dev` offers for it.

import { Client } from "./client.js";
import { find, html, onClick, patch } from "./dom.js";
import { isSlowed, ownShardOf } from "./model.js";
import { post } from "./requests.js";
import { counterOf } from "./shards.js";

const BURST_COMMANDS = 4;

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
  client;
  /** The outcome of the latest action, until the user makes another request. */
  #outcome = "";
  #requests = 0;
  #target = find("target", HTMLSelectElement);
  #actions = find("actions", HTMLElement);
  #slow = find("slow", HTMLElement);
  #reply = find("reply", HTMLElement);
  #onChange;

  /**
   * @param {() => void} onChange
   * @param {import("./client.js").Carrier} carry
   */
  constructor(onChange, carry) {
    this.#onChange = onChange;
    this.client = new Client(onChange, carry);
    /** @param {string} id */
    const select = (id) => {
      this.selected = Number(id);
      onChange();
    };
    this.#target.onchange = () => select(this.#target.value);
    onClick(find("nodes", SVGElement), "data-node", select);
    onClick(this.#actions, "data-action", (action, event) => {
      if (isRepeated(event)) return;
      select(this.#target.value);
      this.#act(action, `${action} node ${this.selected}`);
    });
    this.#slow.onclick = (event) => {
      if (isRepeated(event)) return;
      if (this.#slow.ariaPressed === "true") this.#act("speed_up", "slow motion off");
      else this.#act("slow_down", "slow motion on", "now send a write, and follow its steps under the logs");
    };
    find("command", HTMLFormElement).onsubmit = (event) => {
      event.preventDefault();
      this.#begin();
      const count = event.submitter?.id === "burst" ? BURST_COMMANDS : 1;
      this.client.send(Number(this.#target.value), find("line", HTMLInputElement).value, count);
    };
    find("disconnect", HTMLElement).onclick = () => {
      this.#begin();
      this.client.disconnect();
    };
  }

  /** @param {Frame} frame The latest one, even while the timeline is frozen. */
  render(frame) {
    const { dev = [], leader } = frame;
    const condition = dev.find(({ id }) => id === (this.selected ?? leader)) ?? dev[0];
    find("controls", HTMLElement).hidden = this.#slow.hidden = !condition;
    if (!condition) return;
    const shard = ownShardOf(frame);
    // The default leaves a command that the user has typed as it is.
    if (shard) find("line", HTMLInputElement).defaultValue = `INCR ${counterOf(shard)}`;
    patch(this.#target, ...dev.map(({ id }) => html("option", { value: id }, `node ${id}`)));
    if (this.#target.value !== String(condition.id)) this.#target.value = String(condition.id);
    patch(this.#actions, ...drawActions(condition));
    this.#slow.ariaPressed = String(isSlowed(frame));
    this.#slow.classList.toggle("primary", isSlowed(frame));
    const { lines, isWaiting, connection } = this.client;
    find("disconnect", HTMLElement).ariaDisabled = String(!connection);
    const text = [...lines, isWaiting && "…", this.#outcome].filter(Boolean).join("\n");
    if (text === this.#reply.textContent) return;
    patch(this.#reply, text);
    this.#reply.scrollTop = this.#reply.scrollHeight;
  }

  /**
   * @param {string} action
   * @param {string} label
   * @param {string} [success]
   */
  async #act(action, label, success = "ok") {
    const request = this.#begin();
    this.client.clear();
    const { ok, text } = await post("control", { node: Number(this.#target.value), action });
    if (request === this.#requests) this.#outcome = `${label}: ${ok ? success : text}`;
    this.#onChange();
  }

  /** Returns the number of a new request. */
  #begin() {
    this.#outcome = "";
    return ++this.#requests;
  }
}

/**
 * Whether this is the second click of a double-click, which could undo the first.
 * @param {Event} event
 */
const isRepeated = (event) => event instanceof MouseEvent && event.detail > 1;
