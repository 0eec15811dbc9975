// Increments counters through ioredis or node-redis. tests/cluster/clients/programs/client_errors.rs describes the output.

const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const { createClient, createCluster } = require("redis");

const KEYS = 50;
const PAUSE_MS = 5;
const GIVE_UP_MS = 10_000;

const url = process.env.REDIS_URL;
const [mode, library] = process.argv.slice(2);

async function connect() {
  // Without a listener for connection errors, node-redis ends the process.
  const log = (error) => console.error(String(error));
  if (library === "ioredis") return (mode === "cluster" ? new Redis.Cluster([url]) : new Redis(url)).on("error", log);
  const client = mode === "cluster" ? createCluster({ rootNodes: [{ url }] }) : createClient({ url });
  await client.on("error", log).connect();
  return client;
}

// The libraries may wait for a reply forever.
function withDeadline(reply) {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error(`no reply in ${GIVE_UP_MS / 1000} s`)), GIVE_UP_MS);
    reply.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

async function main() {
  const client = await connect();
  for (let key = 0; ; key = (key + 1) % KEYS) {
    const reply = withDeadline(client.incr(`${library}:${mode}:${key}`));
    const result = await reply.catch((error) => `${error.constructor.name}: ${error.message}`);
    console.log(`${Math.round(performance.now())} ${key} ${result}`);
    await sleep(PAUSE_MS);
  }
}

main();
