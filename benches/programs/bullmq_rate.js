// Prints how many empty jobs per second one BullMQ worker processes. The arguments are the number of jobs and the concurrency.

const assert = require("node:assert/strict");
const { Queue, Worker } = require("bullmq");

const BATCH = 500;
const [jobs, concurrency] = process.argv.slice(2).map(Number);
const connection = { url: process.env.REDIS_URL };

async function main() {
  const queue = new Queue("bench", { connection });
  for (let added = 0; added < jobs; added += BATCH) {
    await queue.addBulk(
      Array.from({ length: Math.min(BATCH, jobs - added) }, (_, n) => ({ name: "job", data: { n } })),
    );
  }
  const start = performance.now();
  const worker = new Worker("bench", async () => {}, { connection, concurrency });
  let completed = 0;
  await new Promise((resolve, reject) => {
    worker.on("completed", () => ++completed === jobs && resolve()).on("error", reject);
  });
  const seconds = (performance.now() - start) / 1000;
  assert.equal(await queue.getCompletedCount(), jobs);
  console.log(String(Math.round(jobs / seconds)));
  await Promise.all([worker.close(), queue.close()]);
}

main();
