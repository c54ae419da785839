// A BullMQ application that its input controls. See `undo.rs`.
const { appendFileSync } = require("node:fs");
const { createInterface } = require("node:readline");
const { Queue, Worker } = require(process.env.PAUSES ? "bullmq5" : "bullmq");

const [host, port] = process.env.NODES.split(":");
const connection = { host, port: Number(port) };
const log = (line) => appendFileSync(process.env.LOG, `${line}\n`);
const work = () => new Worker("jobs", async (job) => log(`ran ${job.data.line}`), { connection });

async function main() {
  const queue = new Queue("jobs", { connection });
  const calls = { pause: 0, resume: 0 };
  for await (const line of createInterface({ input: process.stdin })) {
    if (line === "work") {
      work();
    } else if (line === "pause" || line === "resume") {
      await queue[line]();
      log(`${line} ${++calls[line]}`);
    } else {
      await queue.add("job", { line });
      log(`added ${line}`);
    }
  }
}

main();
