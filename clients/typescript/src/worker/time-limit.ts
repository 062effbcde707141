// Ends the process if application code does not finish in time, even if it blocks the event loop.

import { Worker } from "node:worker_threads";

export interface Limit {
  ms: number;
  /** The line for standard error. */
  message: string;
  code: number;
}

let thread: Worker | undefined;

/** Limits the duration of `body`. Calls must not overlap. */
export async function exitAfter<T>(limit: Limit, body: () => T): Promise<Awaited<T>> {
  // The empty options keep the application's loaders out of the thread.
  thread ??= new Worker(new URL("./time-limit-thread.js", import.meta.url), { execArgv: [], env: {} });
  thread.ref();
  thread.postMessage(limit);
  try {
    return await body();
  } finally {
    thread.postMessage(null);
    thread.unref();
  }
}
