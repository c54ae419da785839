// The Cluster clients of ioredis and node-redis on three shards; shards/clients.rs describes a round. BullMQ gets jobs
// until the input ends, and the program exits once all of them have run.
const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");
const { createCluster } = require("redis");

const TAGS = ["{a}", "{b}", "{c}"];
const READ = "return redis.call('GET', KEYS[1])";
const [ca, password] = [readFileSync(process.env.CA), process.env.PASSWORD];
const nodes = () =>
  process.env.NODES.split(",").map((node) => ({ host: node.split(":")[0], port: Number(node.split(":")[1]) }));
const quiet = (client) => client.on("error", () => {});
const ioCluster = () => quiet(new Redis.Cluster(nodes(), { redisOptions: { password, tls: { ca } } }));

async function repeat(name, client, heard, { script, transaction, pop }) {
  const counts = new Map();
  for (let number = 0; ; number++) {
    try {
      heard.clear();
      for (const key of TAGS.map((tag) => tag + name)) {
        await client.set(key, `${number}`);
        assert.deepEqual([await client.get(key), await script(key)], [`${number}`, `${number}`]);
        const [one, other] = await transaction(client.multi().incr(`${key}:1`).incr(`${key}:2`));
        assert.ok(one > (counts.get(key) ?? 0) && one === other);
        counts.set(key, one);
        await client.del(`${key}:queue`);
        assert.equal(await pop(`${key}:queue`), "job");
      }
      await client.publish("news", "hello");
      if (TAGS.every((tag) => heard.has(tag))) console.log(name);
    } catch (error) {
      if (error instanceof assert.AssertionError) throw error;
      console.error(`${name}: ${error}`);
      await sleep(100); // An application's backoff.
    }
  }
}

async function ioredis() {
  const [client, heard] = [ioCluster(), new Set()];
  await client.on("message", (_, message) => heard.add(message)).subscribe("news");
  await repeat("ioredis", client, heard, {
    script: (key) => client.eval(READ, 1, key),
    transaction: async (multi) => (await multi.exec()).map(([, value]) => value),
    pop: async (key) => (await client.blpop(key, 0))[1],
  });
}

function nodeCluster() {
  const rootNodes = nodes().map((socket) => ({ socket }));
  return quiet(createCluster({ rootNodes, defaults: { password, socket: { tls: true, ca } } })).connect();
}

async function pausing() {
  const client = await nodeCluster();
  for (;;) {
    await Promise.all(TAGS.map((tag) => client.incr(`${tag}pausing`))).then(
      () => console.log("pausing"),
      (error) => console.error(`pausing: ${error}`),
    );
    await sleep(3000); // Twice the default of node.stop_delay.
  }
}

async function nodeRedis() {
  const client = await nodeCluster();
  const heard = new Set();
  await client.subscribe("news", (message) => heard.add(message));
  await repeat("node-redis", client, heard, {
    script: (key) => client.eval(READ, { keys: [key] }),
    transaction: (multi) => multi.exec(),
    pop: async (key) => (await client.blPop(key, 0)).element,
  });
}

async function bullmq() {
  const [added, ran] = [[], new Set()];
  const queue = quiet(new Queue("{jobs}", { connection: ioCluster() }));
  const run = async (job) => ran.add(job.data) && console.log("bullmq");
  // A job whose delivery was lost with the leader runs once its lock has expired.
  const recovery = { lockDuration: 3000, stalledInterval: 1000, maxStalledCount: 10 };
  quiet(new Worker("{jobs}", run, { connection: ioCluster(), concurrency: 4, ...recovery }));
  for (let number = 1; !process.stdin.readableEnded; number++) {
    await queue.add("count", number).then(
      () => added.push(number),
      (error) => console.error(`bullmq: ${error}`),
    );
    await sleep(100); // Sets the rate of jobs.
  }
  while (!added.every((number) => ran.has(number))) await sleep(20);
  console.error(`bullmq: all ${added.length} jobs ran`);
  process.exit();
}

process.stdin.resume();
ioredis();
nodeRedis();
pausing();
bullmq();
