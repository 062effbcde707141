// Ends the process if application code does not finish in time, even if it blocks the event loop.

import { Worker } from "node:worker_threads";

export interface Limit {
  ms: number;
  /** The line for standard error. */
  message: string;
  code: number;
}

let thread: Worker | undefined;

/** Runs a part of the work, which does not count toward the limit. */
export type Exempt = <T>(part: () => Promise<T>) => Promise<T>;

/** Limits the duration of `body`. Calls must not overlap, and neither must its exempt parts. */
export async function exitAfter<T>(limit: Limit, body: (exempt: Exempt) => T): Promise<Awaited<T>> {
  // The empty options keep the application's loaders out of the thread. With tracked descriptors, it would
  // write a warning to standard error after closing that, which ends the process with the wrong code.
  const options = { execArgv: [], env: {}, trackUnmanagedFds: false };
  thread ??= new Worker(new URL("./time-limit-thread.js", import.meta.url), options);
  thread.ref();
  thread.postMessage(limit);
  let deadline = performance.now() + limit.ms;
  const exempt: Exempt = async (part) => {
    const ms = Math.max(deadline - performance.now(), 0);
    thread?.postMessage(null);
    try {
      return await part();
    } finally {
      deadline = performance.now() + ms;
      thread?.postMessage({ ...limit, ms });
    }
  };
  try {
    return await body(exempt);
  } finally {
    thread.postMessage(null);
    thread.unref();
  }
}
