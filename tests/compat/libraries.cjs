// Ordinary uses of Node.js libraries, on the first address in NODES. They pass on redis-server too.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { after, beforeEach, test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const { RedisStore } = require("connect-redis");
const express = require("express");
const session = require("express-session");
const Redis = require("ioredis");
const { RateLimiterRedis } = require("rate-limiter-flexible");
const { createClient } = require("redis");
const { Mutex, Semaphore } = require("redis-semaphore");
const Redlock = require("redlock");
const { createSafeRedisLeader } = require("safe-redis-leader");

const url = `redis://${process.env.NODES.split(",")[0]}`;
const io = new Redis(url);
beforeEach(() => io.flushall());
after(() => io.disconnect());

test("ioredis in database 1", async (context) => {
  const cache = new Redis(`${url}/1`);
  const errors = [];
  cache.on("error", (error) => errors.push(error));
  context.after(() => cache.disconnect());
  await io.set("job", "queued");
  await cache.set("page", "html");
  assert.deepEqual([await io.keys("*"), await cache.keys("*")], [["job"], ["page"]]);
  await cache.flushdb();
  assert.deepEqual([await io.get("job"), await cache.dbsize(), errors], ["queued", 0, []]);
});

test("redlock", async () => {
  const lock = await new Redlock([io]).lock("job", 300000);
  await assert.rejects(new Redlock([io], { retryCount: 0 }).lock("job", 1000), Redlock.LockError);
  await lock.extend(600000);
  assert.ok((await io.ttl("job")) > 300);
  await lock.unlock();
  assert.equal(await io.exists("job"), 0);
});

test("redis-semaphore", async () => {
  const options = { acquireAttemptsLimit: 1 };
  const mutexes = [1, 2].map(() => new Mutex(io, "m", options));
  const semaphores = [1, 2, 3].map(() => new Semaphore(io, "s", 2, options));
  for (const [excess, ...holders] of [mutexes, semaphores]) {
    for (const holder of holders) await holder.acquire();
    assert.equal(await excess.tryAcquire(), false);
    for (const holder of holders) await holder.release();
    assert.equal(await excess.tryAcquire(), true);
    await excess.release();
  }
});

test("safe-redis-leader", async (context) => {
  const options = { asyncRedis: io, ttl: 5000, wait: 200, key: "boss" };
  const candidates = [await createSafeRedisLeader(options), await createSafeRedisLeader(options)];
  const events = [];
  for (const [index, candidate] of candidates.entries()) {
    for (const event of ["elected", "demoted", "error"]) candidate.on(event, () => events.push(`${index} ${event}`));
    context.after(candidate.shutdown);
    await candidate.elect();
  }
  await sleep(options.ttl + 3 * options.wait);
  assert.deepEqual(events, ["0 elected"]);
  await Promise.all([new Promise((resolve) => candidates[1].once("elected", resolve)), candidates[0].stop()]);
  assert.deepEqual(events.sort(), ["0 demoted", "0 elected", "1 elected"]);
});

test("rate-limiter-flexible", async () => {
  const limiter = new RateLimiterRedis({ storeClient: io, points: 2, duration: 600 });
  for (const remaining of [1, 0]) assert.equal((await limiter.consume("u")).remainingPoints, remaining);
  await assert.rejects(limiter.consume("u"), { consumedPoints: 3 });
});

test("connect-redis", async (context) => {
  const client = await createClient({ url }).connect();
  const server = express()
    .use(session({ store: new RedisStore({ client }), secret: "test", resave: false, saveUninitialized: false }))
    .get("/", (request, response) => response.json((request.session.views = (request.session.views ?? 0) + 1)))
    .listen(0, "127.0.0.1");
  context.after(() => [server.close(), client.destroy()]);
  await once(server, "listening");
  const page = `http://127.0.0.1:${server.address().port}`;
  const first = await fetch(page);
  assert.equal(await first.json(), 1);
  const second = await fetch(page, { headers: { cookie: first.headers.get("set-cookie") } });
  assert.equal(await second.json(), 2);
});
