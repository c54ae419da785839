// BullMQ: adds the jobs 50 at a time, then runs them on one worker with a concurrency of 50.
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");
const { inBatches, now, serve } = require("./workload.cjs");

/** @param {Queue} queue */
const add = (queue) => queue.add("job", "x".repeat(200), { removeOnComplete: 100 });

/** @type {(connection: import("./workload.cjs").Address, count: number) => Promise<import("./workload.cjs").Round>} */
async function run(connection, count) {
  const queue = new Queue("jobs", { connection });
  await queue.waitUntilReady();
  const start = now();
  const latencies = await inBatches(count, 50, () => add(queue));
  const worker = new Worker("jobs", async () => {}, { connection, concurrency: 50 });
  /** @type {string[]} */
  const done = [];
  await new Promise((resolve, reject) => {
    worker.on("completed", (job) => done.push(String(job.id)) === count && resolve(null));
    worker.on("error", reject);
  });
  const seconds = now() - start;
  await Promise.all([worker.close(), queue.close()]);
  return { seconds, latencies, done: done.slice(0, count) };
}

/** @type {(connection: import("./workload.cjs").Address, count: number) => Promise<void>} */
async function fill(connection, count) {
  const [queue, client] = [new Queue("jobs", { connection }), new Redis({ ...connection, enableAutoPipelining: true })];
  const fields = await client.hgetall(queue.toKey(String((await add(queue)).id)));
  const ids = Array.from({ length: count - 1 }, (_, n) => `old-${n}`);
  await inBatches(ids.length, 1000, (n) => client.hset(queue.toKey(ids[n]), fields));
  while (ids.length > 0) await client.lpush(queue.toKey("wait"), ...ids.splice(0, 1000));
  await Promise.all([queue.close(), client.quit()]);
}

serve({ run, fill });
