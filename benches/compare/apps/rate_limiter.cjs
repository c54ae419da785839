// rate-limiter-flexible: a job is one request of one of 1,000 users, 50 at a time. The backlog is other users.
const Redis = require("ioredis");
const { RateLimiterRedis } = require("rate-limiter-flexible");
const { inBatches, now, serve } = require("./workload.cjs");

const WINDOW_SECONDS = 3600;

/** @type {(address: import("./workload.cjs").Address, count: number) => Promise<import("./workload.cjs").Round>} */
async function run(address, count) {
  const client = new Redis(address);
  await client.ping();
  const limiter = new RateLimiterRedis({ storeClient: client, points: 1e9, duration: WINDOW_SECONDS });
  /** @type {string[]} */
  const done = [];
  const start = now();
  const latencies = await inBatches(count, 50, async (n) => {
    const user = `user-${n % 1000}`;
    // A request that the server did not count would repeat a number.
    done.push(`${user} ${(await limiter.consume(user)).consumedPoints}`);
  });
  const seconds = now() - start;
  await client.quit();
  return { seconds, latencies, done };
}

/** @type {(address: import("./workload.cjs").Address, count: number) => Promise<void>} */
async function fill(address, count) {
  const client = new Redis({ ...address, enableAutoPipelining: true });
  await inBatches(count, 1000, (n) => client.set(`rlflx:old-${n}`, 1, "EX", WINDOW_SECONDS));
  await client.quit();
}

serve({ run, fill });
