// BullMQ behind a load balancer: two workers on each server in REDIS_URLS, and a queue on each that must count them all.

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const urls = process.env.REDIS_URLS.split(" ");

// A worker names its connection after it is ready, and a node notices a closed connection a moment later.
async function untilCounted(queues, expected) {
  const deadline = Date.now() + 30_000;
  for (;;) {
    const lists = await Promise.all(queues.map((queue) => queue.getWorkers()));
    const counts = lists.map((workers) => workers.length);
    if (counts.every((count) => count === expected)) return lists;
    assert(Date.now() < deadline, `expected ${expected} workers, but the queues count ${counts}`);
    await sleep(50);
  }
}

async function main() {
  const queues = urls.map((url) => new Queue("counted", { connection: { url } }));
  const workers = [...urls, ...urls].map((url) => new Worker("counted", async () => {}, { connection: { url } }));
  await Promise.all(workers.map((worker) => worker.waitUntilReady()));
  for (const list of await untilCounted(queues, workers.length)) {
    assert.equal(new Set(list.map((worker) => worker.id)).size, workers.length);
  }
  console.log(String(workers.length));

  await workers.pop().close();
  await untilCounted(queues, workers.length);
  await Promise.all([...workers, ...queues].map((each) => each.close()));
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
