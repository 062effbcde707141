// A thread that posts the scheduled time of each arrival of a Poisson process when that time has come. The timers of the main thread
// are up to a millisecond late, which would be added to every latency.

import { createHash } from "node:crypto";
import { parentPort, workerData } from "node:worker_threads";

import { nowUs } from "./load.mjs";

/** @type {{ count: number, perSecond: number, seed: number }} */
const { count, perSecond, seed } = workerData;

const gapsUs = Array.from({ length: count }, (_, index) => {
  const uniform = createHash("sha256").update(`${seed} ${index}`).digest().readUInt32BE() / 2 ** 32;
  return (-Math.log(1 - uniform) * 1e6) / perSecond;
});
const neverSignaled = new Int32Array(new SharedArrayBuffer(4));
let dueUs = nowUs();
for (const gapUs of gapsUs) {
  dueUs += Math.round(gapUs);
  while (nowUs() < dueUs) Atomics.wait(neverSignaled, 0, 0, (dueUs - nowUs()) / 1000);
  parentPort?.postMessage(dueUs);
}
