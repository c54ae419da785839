// The requests that only `raftline dev` accepts.

/**
 * @param {string} path
 * @param {object} body
 * @param {RequestInit} [options]
 */
export async function post(path, body, options) {
  try {
    const headers = { "Content-Type": "application/json" };
    const response = await fetch(path, { method: "POST", headers, body: JSON.stringify(body), ...options });
    const bytes = await response.arrayBuffer();
    return { ok: response.ok, text: new TextDecoder().decode(bytes).trimEnd(), bytes };
  } catch {
    return { ok: false, text: "raftline dev did not respond" };
  }
}

/** Reads keys or a log entry, with one request in flight. A request that is made meanwhile waits, or is replaced. */
export class Browser {
  /** @type {Parameters<Browser["read"]> | undefined} */
  #waiting;
  #answered = "";
  #answeredAt = 0;
  #isPending = false;

  /**
   * Sends the request unless its last response is recent enough.
   * @param {{ node: number, request: object }} body
   * @param {number} maxAgeMs
   * @param {(response: { ok: boolean, text: string }) => void} onResponse
   */
  async read(body, maxAgeMs, onResponse) {
    this.#waiting = this.#isPending ? [body, maxAgeMs, onResponse] : undefined;
    const json = JSON.stringify(body);
    if (this.#isPending || (json === this.#answered && Date.now() - this.#answeredAt < maxAgeMs)) return;
    this.#isPending = true;
    const response = await post("browse", body);
    [this.#isPending, this.#answered, this.#answeredAt] = [false, json, Date.now()];
    onResponse(response);
    if (this.#waiting) this.read(...this.#waiting);
  }
}
