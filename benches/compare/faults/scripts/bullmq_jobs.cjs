// BullMQ, with a concurrency of 5. `application.rs` describes the protocol.
const readline = require("node:readline");
const { Queue, Worker } = require("bullmq");
const recipe = require("./recipes/bullmq.cjs");

const [role, settings] = process.argv.slice(2);
const { sentinels, name } = recipe.connection;
const url = process.env.PROXY_URL;
const options = settings === "recipe" ? recipe : { connection: url ? { url } : { sentinels, name, db: 1 } };

/** @param {Error} error */
const log = (error) => console.error(error.message);

async function produce() {
  const queue = new Queue("jobs", options).on("error", log);
  for await (const number of readline.createInterface(process.stdin)) {
    try {
      await queue.add("job", number);
      console.log(`added ${number}`);
    } catch (error) {
      log(error);
      console.log(`failed ${number}`);
    }
  }
}

if (role === "worker") {
  new Worker("jobs", async (job) => console.log(`ran ${job.data}`), { ...options, concurrency: 5 }).on("error", log);
} else {
  produce();
}
