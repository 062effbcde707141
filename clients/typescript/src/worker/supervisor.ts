// The life cycle of a worker. The supervisor never imports the application, so handlers cannot delay it.

import { setTimeout as sleep } from "node:timers/promises";

import { Connection, isTransient } from "../client/connection.js";
import { messageOf, RequestError } from "../errors.js";
import type { Description } from "../runtime.js";
import { startTimer } from "../time.js";
import { log } from "./log.js";
import { Pool, type PoolOptions } from "./pool.js";
import { Session } from "./session.js";

/** The time for reporting the last ends. With the default timeouts, the worker exits within the 30 s that Kubernetes allows. */
const FINAL_REPORT_MS = 2500;
const SCHEDULE_RETRY_MS = 1000;

export interface WorkerOptions extends PoolOptions {
  name: string;
  labels: Record<string, string>;
  shutdownTimeoutMs: number;
}

/** The stages of a shutdown. */
export interface Shutdown {
  /** Accept no more tasks. */
  drain: AbortSignal;
  /** Stop the running tasks without waiting for the shutdown timeout. */
  hurry: AbortSignal;
}

/** Runs a worker until it has shut down. Rejects if the app cannot be loaded or the cluster rejects the worker. */
export async function supervise(options: WorkerOptions, shutdown: Shutdown): Promise<void> {
  const pool = new Pool(options);
  try {
    const drained = new Promise<undefined>((resolve) => onAbort(shutdown.drain, () => resolve(undefined)));
    const description = await Promise.race([pool.start(), drained]);
    if (description) await serve(pool, description, options, shutdown);
  } finally {
    await pool.close();
  }
}

async function serve(
  pool: Pool,
  { kinds, schedules, settings }: Description,
  options: WorkerOptions,
  shutdown: Shutdown,
): Promise<void> {
  const { name, labels, processes, concurrency, shutdownTimeoutMs, killGraceMs } = options;
  const session = new Session(new Connection(settings), pool, { name, kinds, labels });
  const shown = kinds.length > 8 ? `${kinds.length} kinds` : kinds.join(", ");
  log("info", `running ${shown} with ${processes} × ${concurrency} slots`);

  const timers: (() => void)[] = [];
  const release = (): void => {
    pool.stopAll("released");
    timers.push(startTimer(killGraceMs + FINAL_REPORT_MS, () => session.close()));
  };
  onAbort(shutdown.drain, () => {
    log("info", `shutting down; unfinished tasks: ${session.unfinished}`);
    pool.drain();
    session.leave();
    timers.push(startTimer(shutdownTimeoutMs, release));
    onAbort(shutdown.hurry, release);
  });

  const done = new AbortController();
  const declared = declare(new Connection(settings), schedules, done.signal);
  try {
    await session.finished;
    if (session.unfinished > 0)
      log("warning", `could not report the end of ${session.unfinished} attempts; they will run again`);
  } finally {
    for (const cancel of timers) cancel();
    done.abort();
    await declared;
  }
}

/** Creates or updates the schedules. A rejected schedule does not stop the worker, which is still useful without it. */
async function declare(
  connection: Connection,
  schedules: Description["schedules"],
  signal: AbortSignal,
): Promise<void> {
  for (const [name, schedule] of schedules) {
    while (!signal.aborted) {
      try {
        await connection.call({
          method: "PUT",
          path: `/v1/schedules/${name}`,
          body: JSON.stringify(schedule),
          signal,
        });
        break;
      } catch (error) {
        const willRetry = !(error instanceof RequestError) || isTransient(error);
        // The pause also lets a rejection of the whole worker be the only message.
        await sleep(SCHEDULE_RETRY_MS, undefined, { signal }).catch(() => undefined);
        if (signal.aborted) return;
        log(willRetry ? "warning" : "error", `cannot declare the schedule ${name}: ${messageOf(error)}`);
        if (!willRetry) break;
      }
    }
  }
}

function onAbort(signal: AbortSignal, callback: () => void): void {
  if (signal.aborted) callback();
  else signal.addEventListener("abort", callback, { once: true });
}
