// Increments counters through ioredis over TLS, and prints each key with its new value.

const { readFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");

const KEYS = 20;
const PAUSE_MS = 20;

const url = process.env.REDIS_URL;
const [mode, caFile] = process.argv.slice(2);
const options = { tls: { ca: readFileSync(caFile) }, password: new URL(url).password };

async function main() {
  const client = mode === "cluster" ? new Redis.Cluster([url], { redisOptions: options }) : new Redis(url, options);
  const log = (error) => console.error(String(error));
  client.on("error", log);
  for (let key = 0; ; key = (key + 1) % KEYS) {
    await client.incr(`ioredis:${mode}:${key}`).then((value) => console.log(`${key} ${value}`), log);
    await sleep(PAUSE_MS);
  }
}

main();
