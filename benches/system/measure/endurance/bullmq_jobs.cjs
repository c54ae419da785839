// BullMQ in Sentinel mode: a producer, and a worker with a concurrency of 50. `apps.rs` describes the protocol.
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const PAYLOAD = "x".repeat(200);
const JOB_MS = 25;
const nodes = process.env.NODES.split(",").map((node) => node.split(":"));
const sentinels = nodes.map(([host, port]) => ({ host, port: Number(port) }));
const connection = { sentinels, name: process.env.SERVICE };

const report = { accepted: 0, repeated: 0, errors: {} };
const [ran, pending] = [new Set(), new Set()];
let order = { rate: 0, backlog: 0, work: true };

/** @param {Error} error */
function count(error) {
  const kind = error.message.replace(/\d+/g, "N").slice(0, 80);
  report.errors[kind] = (report.errors[kind] ?? 0) + 1;
}

/** @param {import("bullmq").Job} job */
async function perform({ data: { id } }) {
  if (ran.has(id)) report.repeated++;
  ran.add(id);
  pending.delete(id);
  await sleep(JOB_MS);
}

/** @type {(queue: Queue, id: number) => Promise<void>} */
async function submit(queue, id) {
  await queue.add("job", { id, payload: PAYLOAD }, { removeOnComplete: 100, removeOnFail: 100 });
  report.accepted++;
  if (!ran.has(id)) pending.add(id);
}

async function produce() {
  const queue = new Queue("jobs", { connection }).on("error", count);
  for (let id = 0; ; ) {
    const length = Math.min(order.rate / 10, order.backlog - pending.size);
    await Promise.all([sleep(100), ...Array.from({ length }, () => submit(queue, id++).catch(count))]);
  }
}

async function serve() {
  // Each fault can stall a job, and by default the second stall fails it.
  const worker = new Worker("jobs", perform, { connection, concurrency: 50, maxStalledCount: 100 }).on("error", count);
  for await (const line of readline.createInterface(process.stdin)) {
    order = JSON.parse(line);
    if (order.work && worker.isPaused()) await worker.resume();
    if (!order.work && !worker.isPaused()) await worker.pause(true);
    console.log(JSON.stringify({ ...report, pending: pending.size }));
  }
  process.exit();
}

produce();
serve();
