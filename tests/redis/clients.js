// Uses the Redis port given as the argument through ioredis and node-redis, with their default settings.
const assert = require("node:assert/strict");
const IoRedis = require("ioredis");
const { createClient } = require("redis");

async function main(port) {
  const io = new IoRedis(port, "127.0.0.1");
  assert.equal(await io.set("fruit", "äpfel 🍎", "EX", 60), "OK");
  assert.deepEqual(await io.multi().incr("visits").expire("visits", 60).exec(), [[null, 1], [null, 1]]);
  assert.deepEqual(await io.pipeline().incr("visits").get("nothing").exec(), [[null, 2], [null, null]]);
  await io.quit();

  const client = await createClient({ url: `redis://127.0.0.1:${port}` }).connect();
  assert.deepEqual(await client.mGet(["fruit", "nothing"]), ["äpfel 🍎", null]);
  assert.deepEqual(await client.multi().incr("visits").persist("visits").exec(), [3, 1]);
  await assert.rejects(client.hSet("hash", "field", "value"), /not supported/);
  await client.quit();
}

main(Number(process.argv[2])).catch((error) => {
  console.error(error);
  process.exit(1);
});
