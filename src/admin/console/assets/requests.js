// The requests that only `raftline dev` accepts.

/**
 * @param {string} path
 * @param {object} body
 */
export async function post(path, body) {
  try {
    const headers = { "Content-Type": "application/json" };
    const response = await fetch(path, { method: "POST", headers, body: JSON.stringify(body) });
    return { ok: response.ok, text: (await response.text()).trimEnd() };
  } catch {
    return { ok: false, text: "raftline dev did not respond" };
  }
}

/** Reads keys or a log entry, with one request in flight. It drops the response to a request that is outdated. */
export class Browser {
  #wanted = "";
  #answered = "";
  #answeredAt = 0;
  #isPending = false;
  #onResponse;

  /** @param {(response: { ok: boolean, text: string }) => void} onResponse */
  constructor(onResponse) {
    this.#onResponse = onResponse;
  }

  /**
   * Sends the request unless its last response is recent enough.
   * @param {{ node: number, request: object }} body
   * @param {number} maxAgeMs
   */
  async read(body, maxAgeMs) {
    this.#wanted = JSON.stringify(body);
    if (this.#isPending || (this.#wanted === this.#answered && Date.now() - this.#answeredAt < maxAgeMs)) return;
    const sent = this.#wanted;
    this.#isPending = true;
    const response = await post("browse", body);
    this.#isPending = false;
    if (sent !== this.#wanted) return void this.read(JSON.parse(this.#wanted), maxAgeMs);
    [this.#answered, this.#answeredAt] = [sent, Date.now()];
    this.#onResponse(response);
  }
}
