// Writes through the Sentinel client of ioredis or node-redis. tests/cluster/clients/programs/sentinel.rs describes the interface.

const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const { createSentinel } = require("redis");

const PAUSE_MS = 5;

const [name, version, library] = process.argv.slice(2);
const protocol = Number(version);
const password = process.env.PASSWORD || undefined;
const sentinels = process.env.SENTINELS.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const log = (error) => console.error(String(error));

async function connect() {
  if (library === "ioredis") {
    return new Redis({ sentinels, name, password, protocol, failoverDetector: true }).on("error", log);
  }
  const client = createSentinel({
    name,
    sentinelRootNodes: sentinels,
    RESP: protocol,
    nodeClientOptions: { password },
  });
  await client.on("error", log).connect();
  return client;
}

async function main() {
  const client = await connect();
  for (let number = 0; ; number++) {
    const key = `${library}:${protocol}:${number}`;
    await client.set(key, key).then(() => console.log(key), log);
    await sleep(PAUSE_MS);
  }
}

main();
