// graphile-worker: `graphile.mjs worker|submit [--concurrency N]`.

import process from "node:process";

import { makeWorkerUtils, run } from "graphile-worker";

import { CONCURRENCY, handle, serve, SERVER } from "./load.mjs";

const JOBS = "graphile_worker._private_jobs";
/** The settings of its documented benchmark, which fetch and complete jobs in batches. */
const BATCHING = { maxPoolSize: 25, localQueue: { size: 500 }, completeJobBatchDelay: 0, failJobBatchDelay: 0 };

if (process.argv[2] === "worker") {
  const tuning = CONCURRENCY ? { concurrentJobs: CONCURRENCY, ...BATCHING } : {};
  await run({
    noHandleSignals: true,
    taskList: { noop: (payload) => handle(/** @type {import("./load.mjs").Payload} */ (payload)) },
    preset: { worker: { connectionString: SERVER, ...tuning } },
  });
} else {
  const utils = await makeWorkerUtils({ connectionString: SERVER });
  await utils.migrate();
  /** @param {string} sql */
  const query = (sql) => utils.withPgClient((client) => client.query(sql));
  await serve({
    batch: (payloads) => utils.addJobs(payloads.map((payload) => ({ identifier: "noop", payload }))),
    single: (payload) => utils.addJob("noop", payload),
    // A job that fails stays in the table, so the measurement times out.
    isDrained: async () => (await query(`select from ${JOBS} limit 1`)).rowCount === 0,
    // The dead rows of earlier rounds would slow down every query until the next automatic vacuum.
    prepare: () => query(`truncate ${JOBS}`),
  });
}
