// The life cycle of a worker. The supervisor never imports the application, so handlers cannot delay it.

import { setTimeout as sleep } from "node:timers/promises";

import { Connection, isTransient } from "../client/connection.js";
import { Transfers } from "../client/transfers.js";
import { messageOf, RequestError } from "../errors.js";
import type { Description } from "../runtime.js";
import { startTimer } from "../time.js";
import { declarationOf } from "./declaration.js";
import { loaderProblem } from "./load.js";
import { log } from "./log.js";
import { Pool } from "./pool.js";
import type { PoolOptions } from "./processes.js";
import { superviseRelay } from "./relaying.js";
import { Release } from "./release.js";
import { Reloads } from "./reloads.js";
import { type Identity, Session } from "./session.js";
import { Sources } from "./sources.js";

/** The time for reporting the last ends. With the default timeouts, the worker exits within the 30 s that Kubernetes allows. */
const FINAL_REPORT_MS = 2500;
const SCHEDULE_RETRY_MS = 1000;

export interface WorkerOptions extends PoolOptions {
  name: string;
  labels: Record<string, string>;
  /** The queues to serve, or none for all. */
  queues: string[];
  /** True if the worker relays the app's outbox. */
  relay: boolean;
}

/** The requests that signals make. */
export interface Signals {
  /** Accept no more tasks. */
  drain: AbortSignal;
  /** Stop the running tasks without waiting for the shutdown timeout. */
  hurry: AbortSignal;
  /** Dispatches `reload` to replace the handler processes. */
  reloads: EventTarget;
}

/** Runs a worker until it has shut down. Rejects if the app cannot be loaded or the cluster rejects the worker. */
export async function supervise(options: WorkerOptions, signals: Signals): Promise<void> {
  const problem = loaderProblem(options.target, options.execArgv);
  if (problem) log("warning", problem);
  // A file that changes while the app is loading must cause a reload.
  const sources = options.devUrl ? await Sources.read() : undefined;
  const release = new Release(options.target, options.execArgv);
  const reloads = new Reloads();
  signals.reloads.addEventListener("reload", () => {
    if (release.enter()) reloads.request();
  });
  const pool = new Pool(options);
  // Shutdown hooks can use the time that the tasks have left of the shutdown timeout.
  const overdue = new AbortController();
  let cancelTimer: (() => void) | undefined;
  onAbort(signals.drain, () => {
    cancelTimer = startTimer(options.shutdownTimeoutMs, () => overdue.abort());
  });
  onAbort(signals.hurry, () => overdue.abort());
  try {
    const drained = new Promise<undefined>((resolve) => onAbort(signals.drain, () => resolve(undefined)));
    const description = await Promise.race([pool.start(), drained]);
    const requests = { drain: signals.drain, hurry: overdue.signal, reloads };
    if (description) await serve(pool, description, options, requests, sources);
  } finally {
    onAbort(overdue.signal, () => void pool.close(options.killGraceMs));
    await pool.close(options.shutdownTimeoutMs + options.killGraceMs);
    cancelTimer?.();
  }
}

async function serve(
  pool: Pool,
  description: Description,
  options: WorkerOptions,
  signals: Omit<Signals, "reloads"> & { reloads: Reloads },
  sources: Sources | undefined,
): Promise<void> {
  const { name, labels, processes, concurrency, killGraceMs } = options;
  const { settings } = description;
  const identityOf = (loaded: Description): Identity => {
    const selected = selectKinds(loaded, options.queues);
    return { name, kinds: selected, labels, app: declarationOf(loaded, options.target, selected) };
  };
  const identity = identityOf(description);
  const { kinds } = identity;
  const connections = {
    sync: new Connection(settings),
    output: new Connection(settings),
    transfers: new Transfers(settings),
  };
  const session = new Session(connections, pool, identity);
  const shown = kinds.length > 8 ? `${kinds.length} kinds` : kinds.join(", ");
  log("info", `running ${shown} with ${processes} × ${concurrency} slots`);

  let relay = new AbortController();
  let relayed = Promise.resolve();
  const onRelayProblem = (problem: string | undefined): void => session.setRelayProblem(problem);
  const replaceRelay = ({ hasOutbox }: Description): void => {
    relay.abort();
    const { signal } = (relay = new AbortController());
    if (hasOutbox && options.relay && !signals.drain.aborted)
      relayed = relayed.then(() => superviseRelay(options, signal, onRelayProblem));
  };
  replaceRelay(description);

  const timers: (() => void)[] = [];
  const release = (): void => {
    pool.stopAll("released");
    timers.push(startTimer(killGraceMs, () => session.releaseUploads()));
    timers.push(startTimer(killGraceMs + FINAL_REPORT_MS, () => session.close()));
  };
  const leave = (): void => {
    log("info", `shutting down; unfinished tasks: ${session.running}`);
    relay.abort();
    pool.drain();
    session.leave();
  };
  onAbort(signals.drain, () => {
    leave();
    onAbort(signals.hurry, release);
  });

  let rejection: Error | undefined;
  const onProblem = (problem: string): void => {
    if (options.devUrl) {
      rejection ??= new Error(problem);
      leave();
      release();
    } else {
      // In production, the worker is still useful.
      log("error", problem);
      session.addProblem(problem);
    }
  };
  let done = new AbortController();
  const connection = new Connection(settings);
  const apply = async ({ schedules }: Description, signal: AbortSignal): Promise<void> => {
    // Until the leader has the worker's declaration, a renamed schedule would run beside its predecessor.
    await Promise.race([session.identified(), new Promise<void>((resolve) => onAbort(signal, resolve))]);
    await declare(connection, schedules, signal, onProblem);
  };
  let declared = apply(description, done.signal);
  let current = description;
  const applyAgain = (next: Description): void => {
    try {
      session.identify(identityOf(next));
    } catch (error) {
      return onProblem(messageOf(error));
    }
    current = next;
    done.abort();
    done = new AbortController();
    declared = apply(next, done.signal);
  };
  // The other version, such as a canary, may have replaced the schedules.
  session.onSoleVersion = () => applyAgain(current);
  const onReloaded = (next: Description): void => {
    log("info", `reloaded ${options.target}`);
    replaceRelay(next);
    applyAgain(next);
  };
  signals.reloads.handle(() => pool.reload(onReloaded));
  const finished = new AbortController();
  const watched = sources?.watch(finished.signal, (file) => {
    if (signals.drain.aborted) return;
    log("info", `${file} has changed: reloading the app`);
    pool.reload(onReloaded);
  });
  try {
    await session.finished;
    if (rejection) throw rejection;
    if (session.unfinished > 0)
      log("warning", `could not report the end of ${session.unfinished} attempts; they will run again`);
  } finally {
    for (const cancel of timers) cancel();
    done.abort();
    relay.abort();
    finished.abort();
    await Promise.all([declared, relayed, watched, session.flushOutput()]);
  }
}

function selectKinds({ kinds, queues }: Description, selected: string[]): string[] {
  const queueOf = (kind: string): string => queues?.[kind] ?? "default";
  const known = new Set(kinds.map(queueOf));
  const unknown = selected.find((queue) => !known.has(queue));
  if (unknown !== undefined)
    throw new Error(`unknown queue ${JSON.stringify(unknown)}: expected one of ${[...known].join(", ")}`);
  return kinds.filter((kind) => selected.length === 0 || selected.includes(queueOf(kind)));
}

/** Creates or updates the schedules. */
async function declare(
  connection: Connection,
  schedules: Description["schedules"],
  signal: AbortSignal,
  onRejected: (problem: string) => void,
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
        await sleep(SCHEDULE_RETRY_MS, undefined, { signal }).catch(() => undefined);
        if (signal.aborted) return;
        const problem = `cannot declare the schedule ${name}: ${messageOf(error)}`;
        if (!willRetry) {
          onRejected(problem);
          break;
        }
        log("warning", problem);
      }
    }
  }
}

function onAbort(signal: AbortSignal, callback: () => void): void {
  if (signal.aborted) callback();
  else signal.addEventListener("abort", callback, { once: true });
}
