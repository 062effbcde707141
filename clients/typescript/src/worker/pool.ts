// Distributes attempts among the handler processes.
//
// Shared processes run attempts concurrently. Isolated processes are started on demand, and run a single attempt. A retired
// process of either role finishes its attempts and exits. All of them together have `processes * concurrency` slots.

import { isDeepStrictEqual } from "node:util";

import type { Decision, End, History, Report, Start, StopReason, Versions } from "../protocol.js";
import type { Description } from "../runtime.js";
import { lowestVersions } from "../versions.js";
import { Failures } from "./failures.js";
import { applyChanges, Histories, historyMissing } from "./histories.js";
import { Isolation } from "./isolation.js";
import { log } from "./log.js";
import type { HandlerProcess } from "./process.js";
import { type PoolOptions, Processes } from "./processes.js";
import { leaseClockMs } from "./system.js";

/** Startup hooks have no time limit, because they may load large models, but a slow start is logged. */
const SLOW_START_MS = 30_000;
const CHECK_MS = 100;

export interface PoolListener {
  report(key: string, report: Report): void;
  end(key: string, end: End): void;
  /** The number of slots or the versions may have changed. */
  resize(): void;
}

export class Pool {
  listener: PoolListener | undefined;
  readonly #options: PoolOptions;
  readonly #processes: Processes;
  readonly #isolation: Isolation;
  readonly #failures = new Failures();
  /** Any process can make a workflow's next decision. The one that has made the last also retains the history, and is preferred. */
  readonly #histories: Histories;
  readonly #holders = new WeakMap<History, WeakRef<HandlerProcess>>();
  #atMostOnce = new Set<string>();
  #versions: Versions | undefined;
  #timer: NodeJS.Timeout | undefined;
  #state: "starting" | "running" | "draining" = "starting";

  constructor(options: PoolOptions) {
    this.#options = options;
    this.#histories = new Histories(options.cacheBytesMax);
    this.#processes = new Processes(options, {
      report: (key, report) => this.listener?.report(key, report),
      end: (key, end, start) => {
        this.#failures.record(key, end, start);
        if (start.workflow && this.#histories.retain(start.workflow, end))
          (end.decision as Decision).cached = start.workflow.cursor;
        this.listener?.end(key, end);
      },
      change: () => this.#reconcile(),
    });
    this.#isolation = new Isolation(this.#processes, (key, end) => this.listener?.end(key, end));
  }

  /** Starts the processes. Rejects if one of them cannot load the app. */
  async start(): Promise<Description> {
    const { processes, target } = this.#options;
    const slow = setTimeout(
      () => log("warning", `still waiting for ${target} and its startup hooks`),
      SLOW_START_MS,
    ).unref();
    const launch = (): Promise<Description> =>
      new Promise((resolve, reject) => this.#processes.launch("shared", { resolve, reject }));
    const [description] = await Promise.all(Array.from({ length: processes }, launch)).finally(() =>
      clearTimeout(slow),
    );
    this.#atMostOnce = new Set(description?.atMostOnce);
    if (this.#state === "starting") this.#state = "running";
    this.#reconcile();
    return description as Description;
  }

  /** Replaces all processes without interrupting attempts. Calls `onLoaded` unless the app cannot be loaded. */
  reload(onLoaded: (description: Description) => void): void {
    this.#processes.reload((description) => {
      this.#atMostOnce = new Set(description.atMostOnce);
      onLoaded(description);
    });
    this.#reconcile();
  }

  /** The number of slots, including occupied ones. */
  get slots(): number {
    const { processes, concurrency } = this.#options;
    let slots = this.#isolation.size;
    for (const { process, role } of this.#processes.members)
      slots += role === "shared" ? Math.min(process.load + process.capacity, concurrency) : process.load;
    return Math.min(slots, processes * concurrency);
  }

  /** The lowest versions among the processes that accept attempts. Only a change replaces the object. */
  get versions(): Versions | undefined {
    return this.#versions;
  }

  /** Starts the attempt in the least busy process, or queues it for an isolated one. Returns false if no process has room. */
  run(key: string, received: Start): boolean {
    const { concurrency } = this.#options;
    const { attempt, workflow } = received;
    const base = workflow && this.#histories.take(workflow);
    if (workflow?.base !== undefined && !base) {
      this.listener?.end(key, { attempt, ...historyMissing(workflow) });
      return true;
    }
    const start = base ? { ...received, workflow: applyChanges(base, workflow) } : received;
    // A 0.3 node reports neither field.
    if (start.isolate === undefined && (this.#atMostOnce.has(start.kind) || this.#failures.isSuspect(start)))
      start.isolate = start.locked = true;
    if (start.isolate || start.disconnect_tolerance_ms) {
      this.#isolation.add(key, start);
      this.#reconcile();
      return true;
    }
    let best: HandlerProcess | undefined;
    for (const { process, role } of this.#processes.members)
      if (role === "shared" && process.capacity > 0 && process.load < (best?.load ?? concurrency))
        best = process;
    const holder = base && this.#holders.get(base)?.deref();
    if (holder && holder.capacity > 0 && holder.load < concurrency) best = holder;
    best?.start(key, start, best === holder ? received : start);
    if (best && start.workflow) this.#holders.set(start.workflow, new WeakRef(best));
    if (best?.isRetired) this.#reconcile();
    return best !== undefined;
  }

  stop(key: string, reason: StopReason): void {
    this.#isolation.decline(key);
    for (const { process } of this.#processes.members) process.stop(key, reason);
  }

  stopAll(reason: StopReason): void {
    for (const { process } of this.#processes.members) process.stopAll(reason);
  }

  /** Sets the time at which the processes kill themselves unless the supervisor has acted. */
  setDeadline(deadline: number | null): void {
    this.#processes.deadline = deadline;
    for (const { process } of this.#processes.members) process.setDeadline(deadline);
  }

  /** Sets the time from which the processes count a disconnect tolerance. */
  setToleranceStart(time: number): void {
    this.#processes.toleranceStart = time;
    for (const { process } of this.#processes.members) process.setToleranceStart(time);
  }

  /**
   * Kills the processes that have attempts, because the lease has expired. Spares those whose disconnect tolerance is longer than
   * `elapsedMs`, and returns the shortest remainder.
   */
  expire(elapsedMs: number): number {
    let leftMs = Infinity;
    const warnings = new Set<string>();
    for (const { process } of this.#processes.members) {
      const { load, toleranceMs, isKilled } = process;
      if (load === 0 || isKilled) continue;
      if (toleranceMs > 0 && toleranceMs > elapsedMs) {
        leftMs = Math.min(leftMs, toleranceMs - elapsedMs);
      } else if (toleranceMs > 0) {
        const message = "the worker could not renew its lease within the disconnect tolerance";
        process.kill({ outcome: "lost", error: { message } });
        warnings.add("the disconnect tolerance of a task expired, so it was killed");
      } else {
        process.kill({ outcome: "lost", error: { message: "the worker's lease expired" } });
        warnings.add("the lease expired, so the running tasks were killed");
      }
    }
    this.#isolation.declineAll();
    for (const warning of warnings) log("warning", warning);
    return leftMs;
  }

  /** Stops starting processes. */
  drain(): void {
    this.#state = "draining";
    clearTimeout(this.#timer);
    this.#isolation.declineAll();
  }

  /** Terminates all processes. Their shutdown hooks have `timeoutMs`, which a later call can shorten. */
  async close(timeoutMs: number): Promise<void> {
    this.drain();
    await Promise.all(this.#processes.members.map(({ process }) => process.exit(timeoutMs)));
  }

  /** Assigns waiting attempts, and starts and stops processes to match the demand. */
  #reconcile(): void {
    const reporter = this.#processes.members.find(({ process }) => process.capacity > 0)?.process;
    if (reporter) for (const incident of this.#failures.incidents.splice(0)) reporter.report(incident);
    if (reporter && this.#processes.lostSpans.length > 0)
      reporter.reportSpans(this.#processes.lostSpans.splice(0));
    if (this.#state !== "running") return;
    // After a suspension, the timer of an expired lease may not have run yet.
    if (this.#isolation.size > 0 && leaseClockMs() < (this.#processes.deadline ?? 0))
      this.#isolation.dispatch();
    const isSteady = this.#processes.maintain();
    clearTimeout(this.#timer);
    if (!isSteady || this.#isolation.size > 0) this.#timer = setTimeout(() => this.#reconcile(), CHECK_MS);
    this.#updateVersions();
    this.listener?.resize();
  }

  /** Each new process loads the current files, so the versions can also change without a reload. */
  #updateVersions(): void {
    const active = [...this.#processes.active("shared"), ...this.#processes.active("isolated")];
    const loaded = active.flatMap(({ versions }) => (versions ? [versions] : []));
    const versions = lowestVersions(loaded);
    if (loaded.length > 0 && !isDeepStrictEqual(versions, this.#versions)) this.#versions = versions;
  }
}
