// Ordinary uses of BullMQ, then a stream of jobs until the input ends. Every added job must run exactly once.
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const Redis = require("ioredis");

const DEADLINE_MS = 60000;
const nodes = process.env.NODES.split(",").map((node) => node.split(":"));
const [producer, consumer] = [nodes[0], nodes.at(-1)].map(([host, port]) => ({
  connection: { host, port: Number(port) },
}));
const io = new Redis(producer.connection);
const queue = new Queue("jobs", producer);
const events = new QueueEvents("jobs", { ...producer, lastEventId: "0" });
const result = (job) => job.waitUntilFinished(events, DEADLINE_MS);
const ran = [];

const handlers = {
  double: (job) => 2 * job.data,
  sum: async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b),
  flaky: (job) => (job.attemptsMade > 0 ? "second try" : Promise.reject(new Error("first try"))),
  count: (job) => ran.push(job.data) && io.incr("bullmq"),
};
const worker = new Worker("jobs", async (job) => handlers[job.name](job), { ...consumer, concurrency: 4 });
for (const emitter of [io, queue, events, worker]) emitter.on("error", assert.ifError);

async function ordinaryUses() {
  assert.equal(await result(await queue.add("double", 21)), 42);
  assert.equal(await result(await queue.add("double", 4, { delay: 50, priority: 3 })), 8);
  assert.equal(await result(await queue.add("flaky", null, { attempts: 2 })), "second try");
  await assert.rejects(result(await queue.add("flaky", null)), /first try/);
  const children = [1, 2].map((data) => ({ name: "double", queueName: "jobs", data }));
  const flow = await new FlowProducer(producer).add({ name: "sum", queueName: "jobs", children });
  assert.equal(await result(flow.job), 6);
  assert.deepEqual(await queue.getJobCounts("completed", "failed"), { completed: 6, failed: 1 });
  assert.ok((await queue.trimEvents(1)) >= 0);
}

async function main() {
  await ordinaryUses();
  const added = [];
  while (!process.stdin.readableEnded) {
    await queue.add("count", added.length, { removeOnComplete: 10 });
    added.push(added.length);
    await sleep(20);
  }
  const end = Date.now() + DEADLINE_MS;
  while ((await queue.getJobCountByTypes("waiting", "active")) > 0 && Date.now() < end) await sleep(20);
  assert.deepEqual(ran.toSorted((a, b) => a - b), added);
  // BullMQ catches what a listener throws.
  const errors = [];
  worker.prependListener("error", (error) => errors.push(error));
  await worker.close();
  assert.deepEqual(errors, []);
  process.exit();
}

process.stdin.resume();
main();
