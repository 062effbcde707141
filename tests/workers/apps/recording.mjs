// Writes the records that `harness/records.py` reads.

import { openSync, writeFileSync, writeSync } from "node:fs";
import { dirname, join } from "node:path";
import { performance } from "node:perf_hooks";
import process from "node:process";

import { context } from "taskd-worker";

const BEAT_MS = 20;
/** Only the first execution of a task runs for longer than this, so that retries finish quickly. */
const RETRY_MS_MAX = 200;

const { SUITE_RECORDS, SUITE_WORKER = "client" } = process.env;
const records = openSync(SUITE_RECORDS, "a");

export function record(event) {
  const { id, attempt } = context();
  const fields = [event, id, attempt, SUITE_WORKER, process.pid, process.hrtime.bigint()];
  writeSync(records, `\t${fields.join(" ")}\n`);
}

/**
 * Returns the number of this call of the task's handler, starting at 1.
 * The attempt number can be higher, because it also counts assignments that never started.
 */
export function countCall() {
  for (let number = 1; ; number++) {
    try {
      writeFileSync(join(dirname(SUITE_RECORDS), `call-${context().id}-${number}`), "", { flag: "wx" });
      return number;
    } catch (error) {
      if (error.code !== "EEXIST") throw error;
    }
  }
}

/** Records the start, and then a heartbeat for each iteration until the time has passed. */
export function* beats(ms, call = 0) {
  if (ms > RETRY_MS_MAX && (call || countCall()) > 1) ms = RETRY_MS_MAX;
  record("start");
  const deadline = performance.now() + ms;
  while (performance.now() < deadline) {
    yield BEAT_MS;
    record("beat");
  }
}

export function finish(number) {
  record("end");
  return [number, context().attempt];
}
