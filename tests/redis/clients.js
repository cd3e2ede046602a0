// Runs a Node.js library against two nodes: clients.js FUNCTION PORT PORT.
//
// Each library has the settings from its own documentation. The functions that end in `Batches` send
// transactions on several keys.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const IoRedis = require("ioredis");
const { createClient } = require("redis");

const ports = process.argv.slice(3).map(Number);
const url = (port) => `redis://127.0.0.1:${port}`;
const ioRedis = (port) => new IoRedis(url(port));
const nodeRedis = (port) => createClient({ url: url(port) }).connect();
const atEachNode = (start) => Promise.all(ports.map(start));

// Starts an HTTP server at a free port, and returns its URL.
async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

const serve = (middleware, page) => listen(createServer(require("express")().use(middleware).get("/", page)));

// Checks that the limiters together allow 25 of 40 simultaneous requests. `request` returns an HTTP status.
async function checkLimit(limiters, request) {
  const statuses = await Promise.all(Array.from({ length: 40 }, (_, n) => request(limiters[n % 2])));
  assert.deepEqual(statuses.sort(), [...Array(25).fill(200), ...Array(15).fill(429)]);
}

function keyvAt(port) {
  const { Keyv } = require("keyv");
  const KeyvRedis = require("@keyv/redis").default;
  return new Keyv(new KeyvRedis(url(port)));
}

const tests = {
  // Takes a URL instead of the ports.
  async login() {
    const store = new IoRedis(process.argv[3]);
    assert.equal(await store.incr("shop:count"), 1);
    await assert.rejects(store.get("blog:a"), /NOPERM .* read@2=blog:a/);
  },

  async plain() {
    const io = ioRedis(ports[0]);
    assert.equal(await io.set("fruit", "äpfel 🍎", "EX", 60), "OK");
    assert.deepEqual(await io.multi().incr("visits").expire("visits", 60).exec(), [[null, 1], [null, 1]]);
    assert.deepEqual(await io.pipeline().incr("visits").get("nothing").exec(), [[null, 2], [null, null]]);
    await io.quit();
    // ioredis would carry on in database 0 after a failed SELECT.
    assert.equal(await new IoRedis(`${url(ports[0])}/1`).get("fruit"), null);

    const client = await nodeRedis(ports[1]);
    assert.deepEqual(await client.mGet(["fruit", "nothing"]), ["äpfel 🍎", null]);
    assert.deepEqual(await client.multi().incr("visits").persist("visits").exec(), [3, 1]);
    assert.deepEqual(await client.multi().set("key", "value").get("fruit").exec(), ["OK", "äpfel 🍎"]);
    assert.equal(await client.hSet("user", "name", "Ada"), 1);
    assert.deepEqual({ ...(await client.hGetAll("user")) }, { name: "Ada" });
    assert.equal(await client.blPop("jobs", 0.01), null);
    await assert.rejects(client.fCall("job"), /not supported/);
    await client.quit();
  },

  async connectRedis() {
    const session = require("express-session");
    // The package exports its name only to `import`, which does not search NODE_PATH.
    const { RedisStore } = require(`${process.env.NODE_PATH}/connect-redis`);
    const stores = await atEachNode(async (port) => new RedisStore({ client: await nodeRedis(port) }));
    const page = ({ session }, response) => response.json((session.visits = (session.visits ?? 0) + 1));
    const options = { resave: false, saveUninitialized: false, secret: "secret" };
    const [one, other] = await Promise.all(stores.map((store) => serve(session({ store, ...options }), page)));
    const first = await fetch(one);
    assert.equal(await first.json(), 1);
    const headers = { cookie: first.headers.get("set-cookie").split(";")[0] };
    assert.equal(await (await fetch(other, { headers })).json(), 2);
    assert.equal(await stores[0].length(), 1);
    await stores[0].clear();
    assert.equal(await (await fetch(other, { headers })).json(), 1);
  },

  async rateLimitRedis() {
    const { rateLimit } = require("express-rate-limit");
    const { RedisStore } = require("rate-limit-redis");
    const sites = await atEachNode(async (port) => {
      const client = await nodeRedis(port);
      const store = new RedisStore({ sendCommand: (...command) => client.sendCommand(command) });
      return serve(rateLimit({ windowMs: 900_000, limit: 25, store }), (_, response) => response.end());
    });
    await checkLimit(sites, async (site) => (await fetch(site)).status);
  },

  async rateLimiterFlexible() {
    const { RateLimiterRedis } = require("rate-limiter-flexible");
    const limit = { points: 25, duration: 900 };
    const one = new RateLimiterRedis({ storeClient: ioRedis(ports[0]), ...limit });
    const other = new RateLimiterRedis({ storeClient: await nodeRedis(ports[1]), useRedisPackage: true, ...limit });
    const refused = (reason) => (reason.msBeforeNext > 0 ? 429 : reason);
    await checkLimit([one, other], (limiter) => limiter.consume("Ada").then(() => 200, refused));
    assert.equal((await one.get("Ada")).consumedPoints, 40);
    assert(await one.delete("Ada"));
    assert.equal((await other.consume("Ada")).remainingPoints, 24);
  },

  async nestThrottler() {
    const { ThrottlerStorageRedisService } = require("@nest-lab/throttler-storage-redis");
    const storages = ports.map((port) => new ThrottlerStorageRedisService(url(port)));
    const hit = (storage) => storage.increment("Ada", 900_000, 25, 900_000, "default");
    await checkLimit(storages, async (storage) => ((await hit(storage)).isBlocked ? 429 : 200));
  },

  async redlock() {
    const Redlock = require("redlock");
    const [one, other] = ports.map((port) => new Redlock([ioRedis(port)]).on("clientError", assert.ifError));
    const lock = await one.lock("job", 600_000);
    await assert.rejects(other.lock("job", 600_000), Redlock.LockError);
    await lock.extend(900_000);
    assert((await ioRedis(ports[1]).pttl("job")) > 600_000);
    await lock.unlock();
    await other.lock("job", 600_000);
    await assert.rejects(lock.unlock(), Redlock.LockError);
  },

  async redisSemaphore() {
    const { Semaphore } = require("redis-semaphore");
    const clients = ports.map(ioRedis);
    const holders = [];
    async function enter(client) {
      const semaphore = new Semaphore(client, "pool", 25, { lockTimeout: 600_000, acquireAttemptsLimit: 1 });
      if (!(await semaphore.tryAcquire())) return 429;
      holders.push(semaphore);
      return 200;
    }
    await checkLimit(clients, enter);
    await holders[0].release();
    assert.deepEqual([await enter(clients[1]), await enter(clients[0])], [200, 429]);
  },

  async nextCacheHandler() {
    const createHandler = require("@fortedigital/nextjs-cache-handler/redis-strings").default;
    // There are more pages than the handler asks for in one HSCAN.
    const options = { timeoutMs: 60_000, revalidateTagQuerySize: 100 };
    const [one, other] = await atEachNode(async (port) => createHandler({ client: await nodeRedis(port), ...options }));
    const pages = Array.from({ length: 600 }, (_, n) => ({ value: { html: n }, tags: [n % 2 ? "odd" : "even"] }));
    const cached = (handler) => Promise.all(pages.map((_, n) => handler.get(`/${n}`, { implicitTags: [] })));
    await Promise.all(pages.map((page, n) => one.set(`/${n}`, page)));
    assert.deepEqual(await cached(other), pages);
    await other.revalidateTag("odd");
    assert.deepEqual(await cached(one), pages.map((page, n) => (n % 2 ? null : page)));
  },

  async keyv() {
    const [one, other] = ports.map(keyvAt);
    await one.set("user", { name: "Ada" }, 600_000);
    await one.set("fruit", "apple");
    assert.deepEqual(await other.getMany(["user", "fruit"]), [{ name: "Ada" }, "apple"]);
    assert(await other.delete("fruit"));
    await other.clear();
    assert.equal(await one.has("user"), false);
  },

  async keyvBatches() {
    const [one, other] = ports.map(keyvAt);
    await one.setMany([{ key: "a", value: 1, ttl: 600_000 }, { key: "b", value: 2 }]);
    assert.deepEqual(await other.getMany(["a", "b"]), [1, 2]);
    assert.deepEqual(await other.hasMany(["a", "nothing"]), [true, false]);
    assert(await other.deleteMany(["a", "b"]));
    assert.deepEqual(await one.getMany(["a", "b"]), [undefined, undefined]);
  },

  async socketIo() {
    const { Server } = require("socket.io");
    const { createAdapter } = require("@socket.io/redis-adapter");
    const sites = await atEachNode(async (port, index) => {
      const connect = [nodeRedis, ioRedis][index];
      const [publisher, subscriber, http] = [await connect(port), await connect(port), createServer()];
      const server = new Server(http, { adapter: createAdapter(publisher, subscriber) });
      // The adapter does not wait until its subscriptions are confirmed.
      await subscriber.ping();
      const browser = require("socket.io-client").io(await listen(http));
      await once(browser, "connect");
      return { server, browser };
    });
    for (const [index, { server }] of sites.entries()) {
      const received = Promise.all(sites.map(({ browser }) => once(browser, "news")));
      server.emit("news", index);
      assert.deepEqual(await received, [[index], [index]]);
      const sockets = await server.fetchSockets();
      assert.deepEqual(sockets.map(({ id }) => id).sort(), sites.map(({ browser }) => browser.id).sort());
    }
  },
};

setTimeout(() => assert.fail("the test did not end within two minutes"), 120_000);
// Open connections would keep the process alive.
tests[process.argv[2]]().then(() => process.exit(0));
