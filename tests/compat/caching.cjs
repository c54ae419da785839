// node-redis's client-side cache serves repeated reads itself, and follows the writes through every node.
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { BasicClientSideCache, createClient } = require("redis");

const urls = process.env.NODES.split(",").map((node) => `redis://${node}`);

async function main() {
  const cache = new BasicClientSideCache();
  const cached = await createClient({ url: urls[0], RESP: 3, clientSideCache: cache }).connect();
  for (const url of urls) {
    const writer = await createClient({ url }).connect();
    await writer.set("js", url);
    while ((await cached.get("js")) !== url) await sleep(20);
    const hits = cache.stats().hitCount;
    assert.equal(await cached.get("js"), url);
    assert.equal(cache.stats().hitCount, hits + 1);
    await writer.close();
  }
  await cached.set("js", "own");
  assert.equal(await cached.get("js"), "own");
  await cached.close();
}

main();
