// The clients of the nodes' mode, with default settings, increment and read a counter each, until the input ends.
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const Redis5 = require("ioredis5");
const { createCluster, createSentinel } = require("redis");

const name = process.env.SERVICE;
const nodes = () =>
  process.env.NODES.split(",").map((node) => ({ host: node.split(":")[0], port: Number(node.split(":")[1]) }));
const quiet = (client) => client.on("error", () => {});
const clusterClients = () => ({
  ioredis: quiet(new Redis.Cluster(nodes())),
  ioredis5: quiet(new Redis5.Cluster(nodes())),
  "node-redis": quiet(createCluster({ rootNodes: nodes().map((socket) => ({ socket })) })).connect(),
});
const sentinelClients = () => ({
  ioredis: quiet(new Redis({ sentinels: nodes(), name })),
  "node-redis": quiet(createSentinel({ sentinelRootNodes: nodes(), name })).connect(),
});

async function count(key, client) {
  for (;;) {
    try {
      const written = await client.incr(key);
      assert.ok(Number(await client.get(key)) >= written, `${key}: stale read`);
      // ioredis 5 may send any read to any of its connections.
      for (const node of key === "ioredis5" ? client.nodes() : []) {
        assert.doesNotMatch(await node.client("info"), /read=stale/);
      }
    } catch (error) {
      if (error instanceof assert.AssertionError) throw error;
      console.error(`${key}: ${error}`);
    }
    await sleep(20);
  }
}

const probe = new Redis(nodes()[0]);
probe.info("cluster").then((info) => {
  probe.disconnect();
  const clients = info.includes("cluster_enabled:1") ? clusterClients() : sentinelClients();
  Object.entries(clients).forEach(async ([key, client]) => count(key, await client));
});
process.stdin.on("end", () => process.exit()).resume();
