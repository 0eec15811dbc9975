// BullMQ: a worker runs a job, a delayed job and a job that succeeds on its second attempt.

const assert = require("node:assert/strict");
const { Queue, QueueEvents, Worker } = require("bullmq");

const url = process.env.REDIS_URL;

async function add(job) {
  if (job.name === "flaky" && job.attemptsMade === 0) throw new Error("the first attempt fails");
  return job.data.x + job.data.y;
}

async function main() {
  // snippet: BullMQ
  const connection = { url };
  const queue = new Queue("sums", { connection });
  const worker = new Worker("sums", add, { connection });
  // end of snippet
  const events = new QueueEvents("sums", { connection });
  await events.waitUntilReady();
  const jobs = [
    await queue.add("plain", { x: 2, y: 3 }),
    await queue.add("delayed", { x: 4, y: 5 }, { delay: 200 }),
    await queue.add("flaky", { x: 6, y: 7 }, { attempts: 2 }),
  ];
  assert.deepEqual(await Promise.all(jobs.map((job) => job.waitUntilFinished(events, 60_000))), [5, 9, 13]);
  assert.deepEqual(await queue.getJobCounts("completed", "failed", "active"), { completed: 3, failed: 0, active: 0 });
  await Promise.all([worker.close(), events.close(), queue.close()]);
}

main();
