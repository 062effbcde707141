// BullMQ: `bullmq.mjs worker|submit [--concurrency N]`.

import process from "node:process";

import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

import { CONCURRENCY, handle, serve, SERVER } from "./load.mjs";

const connection = new Redis(SERVER, { maxRetriesPerRequest: null });

if (process.argv[2] === "worker") {
  const tuning = CONCURRENCY ? { concurrency: CONCURRENCY } : {};
  const worker = new Worker("noop", (job) => handle(job.data), { connection, ...tuning });
  worker.on("error", (error) => process.stderr.write(`${error.stack}\n`));
} else {
  // Retaining no finished jobs is the fastest setting.
  const tuning = CONCURRENCY ? { defaultJobOptions: { removeOnComplete: true } } : {};
  const queue = new Queue("noop", { connection, ...tuning });
  await queue.waitUntilReady();
  await serve({
    batch: (payloads) => queue.addBulk(payloads.map((data) => ({ name: "noop", data }))),
    single: (payload) => queue.add("noop", payload),
    async isDrained() {
      const { waiting, active, failed } = await queue.getJobCounts("waiting", "active", "failed");
      if (failed) throw new Error(`${failed} jobs failed`);
      return waiting === 0 && active === 0;
    },
  });
}
