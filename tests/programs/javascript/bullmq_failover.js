// BullMQ's roles in the failover test, which tests/cluster/clients/programs/failover.rs describes.

const { appendFileSync } = require("node:fs");
const { createInterface } = require("node:readline");
const { Queue, Worker } = require("bullmq");

const connection = { url: process.env.REDIS_URL };

function work() {
  const worker = new Worker("failover", async (job) => appendFileSync("done", `${job.data.number}\n`), { connection });
  worker.on("error", console.error);
}

async function enqueue() {
  const queue = new Queue("failover", { connection });
  for await (const line of createInterface({ input: process.stdin })) {
    try {
      await queue.add("job", { number: Number(line) });
      console.log(line);
    } catch (error) {
      console.error(`job ${line}: ${error}`);
    }
  }
  await queue.close();
}

// The active jobs, which BullMQ's check for stalled jobs returns to the queue when their locks expire.
async function held() {
  const queue = new Queue("failover", { connection });
  for (const job of await queue.getActive()) console.log(String(job.data.number));
  await queue.close();
}

({ work, enqueue, held })[process.argv[2]]();
