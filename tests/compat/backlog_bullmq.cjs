// BullMQ, from the package that the argument names, works through a backlog. See `disk_pause.rs`.
const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require(process.argv[2]);

const [host, port] = process.env.NODES.split(":");
const connection = { host, port: Number(port) };

async function run(job) {
  await sleep(50);
  appendFileSync(process.env.DONE, `${job.data.number}\n`);
}

async function main() {
  const queue = new Queue("jobs", { connection });
  for (let number = 0; number < Number(process.env.JOBS); number++) await queue.add("job", { number });
  return new Worker("jobs", run, { connection });
}

main();
