// The protocol between `compare apps` and a workload in JavaScript. `mod.rs` describes it.
const readline = require("node:readline");

/** @typedef {{ host: string, port: number }} Address */
/** @typedef {{ seconds: number, latencies: number[], done: string[] }} Round */

/**
 * Makes `count` calls, `width` at a time, and returns their latencies in seconds.
 * @param {number} count
 * @param {number} width
 * @param {(n: number) => Promise<unknown>} call
 * @returns {Promise<number[]>}
 */
async function inBatches(count, width, call) {
  const latencies = [];
  for (let first = 0; first < count; first += width) {
    const batch = Array.from({ length: Math.min(width, count - first) }, async (_, n) => {
      const start = now();
      await call(first + n);
      return now() - start;
    });
    latencies.push(...(await Promise.all(batch)));
  }
  return latencies;
}

/** @returns {number} seconds */
function now() {
  return performance.now() / 1000;
}

/** @param {Record<string, (address: Address, count: number) => Promise<Round | void>>} actions */
async function serve(actions) {
  for await (const line of readline.createInterface(process.stdin)) {
    const [action, host, port, count] = line.split(" ");
    const result = await actions[action]({ host, port: Number(port) }, Number(count));
    console.log(JSON.stringify(result ?? null));
  }
}

module.exports = { inBatches, now, serve };
