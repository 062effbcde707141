// Distributes attempts among the handler processes.
//
// Shared processes run attempts concurrently. Isolated processes are started on demand, and run a single attempt. A retired
// process of either role finishes its attempts and exits. All of them together have `processes * concurrency` slots,
// and decisions can have further ones.

import { isDeepStrictEqual } from "node:util";

import type { Decision, End, History, Report, Start, StopReason, Versions } from "../protocol.js";
import type { Description } from "../runtime.js";
import { lowestVersions } from "../versions.js";
import { failureLines } from "./attempt.js";
import { Failures } from "./failures.js";
import { Histories, historyMissing, isWaiting, merge } from "./histories.js";
import { Isolation } from "./isolation.js";
import { log } from "./log.js";
import type { MergedHistory } from "./merged-history.js";
import type { OutputEvent, TransferEvent } from "./messages.js";
import type { HandlerProcess } from "./process.js";
import { type PoolOptions, Processes } from "./processes.js";
import { type Offer, Slots } from "./slots.js";
import { leaseClockMs } from "./system.js";

/** Startup hooks have no time limit, because they may load large models, but a slow start is logged. */
const SLOW_START_MS = 30_000;
const CHECK_MS = 100;

export interface PoolListener {
  report(key: string, report: Report): void;
  transfer(event: TransferEvent): void;
  output(event: OutputEvent): void;
  end(key: string, end: End): void;
  /** The number of slots or the versions may have changed. */
  resize(): void;
}

export class Pool {
  listener: PoolListener | undefined;
  /** True if all processes that accept attempts transfer large values. */
  hasTransfers = false;
  readonly #options: PoolOptions;
  readonly #processes: Processes;
  readonly #isolation: Isolation;
  readonly #failures = new Failures();
  /** Any process can make a workflow's next decision. The one that has made the last also retains the history, and is preferred. */
  readonly #histories: Histories;
  readonly #holders = new WeakMap<MergedHistory, WeakRef<HandlerProcess>>();
  /** The histories of the running decisions. */
  readonly #deciding = new WeakMap<Start, MergedHistory>();
  readonly #slots: Slots;
  /** True if a process can hold a parked function, so that it is also preferred for a short history. */
  #parks = false;
  #hasLiveLogs = false;
  #atMostOnce = new Set<string>();
  #versions: Versions | undefined;
  #timer: NodeJS.Timeout | undefined;
  #state: "starting" | "running" | "draining" = "starting";

  constructor(options: PoolOptions) {
    this.#options = options;
    this.#histories = new Histories(options.cacheBytesMax);
    this.#slots = new Slots(options.processes, options.concurrency);
    this.#processes = new Processes(options, {
      report: (key, report) => this.listener?.report(key, report),
      transfer: (event) => this.listener?.transfer(event),
      output: (event) => this.listener?.output(event),
      end: (key, end, start) => {
        this.#failures.record(key, end, start);
        if (start.workflow && isWaiting(end)) this.#retain(start, end.decision as Decision);
        const text = this.#hasLiveLogs && !start.workflow && failureLines(end);
        if (text) this.listener?.output({ type: "output", key, channel: "log", text });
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
    this.#adopt(description as Description);
    if (this.#state === "starting") this.#state = "running";
    this.#reconcile();
    return description as Description;
  }

  /** Replaces all processes without interrupting attempts. Calls `onLoaded` unless the app cannot be loaded. */
  reload(onLoaded: (description: Description) => void): void {
    this.#processes.reload((description) => {
      this.#adopt(description);
      onLoaded(description);
    });
    this.#reconcile();
  }

  get killGraceMs(): number {
    return this.#options.killGraceMs;
  }

  get offer(): Offer {
    let isolatedLoad = this.#isolation.size;
    for (const { process, role } of this.#processes.members)
      if (role === "isolated") isolatedLoad += process.load;
    return this.#slots.offer(this.#sharedProcesses(), isolatedLoad);
  }

  /** The lowest versions among the processes that accept attempts. Only a change replaces the object. */
  get versions(): Versions | undefined {
    return this.#versions;
  }

  /** Starts the attempt in the least busy process, or queues it for an isolated one. Returns false if no process has room. */
  run(key: string, start: Start): boolean {
    // A 0.3 node reports neither field.
    if (start.isolate === undefined && (this.#atMostOnce.has(start.kind) || this.#failures.isSuspect(start)))
      start.isolate = start.locked = true;
    if (start.workflow) return this.#runDecision(key, start, start.workflow);
    if (mustRunAlone(start)) return this.#isolate(key, start);
    return this.#assign(key, start, this.#slots.forTask(this.#sharedProcesses()));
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

  #adopt({ atMostOnce, parks = false, hasDecisionSlots = false, hasLiveLogs = false }: Description): void {
    this.#atMostOnce = new Set(atMostOnce);
    this.#parks = parks;
    this.#hasLiveLogs = hasLiveLogs;
    this.#slots.areSeparate = hasDecisionSlots;
  }

  #sharedProcesses(): HandlerProcess[] {
    const shared: HandlerProcess[] = [];
    for (const { process, role } of this.#processes.members) if (role === "shared") shared.push(process);
    return shared;
  }

  #runDecision(key: string, received: Start, workflow: History): boolean {
    const retained = this.#histories.take(workflow.run);
    const holder = retained && this.#holders.get(retained)?.deref();
    const history = merge(retained, workflow);
    if (!history) {
      this.listener?.end(key, { attempt: received.attempt, ...historyMissing(workflow) });
      return true;
    }
    const isIsolated = mustRunAlone(received);
    const process = isIsolated ? undefined : this.#slots.forDecision(this.#sharedProcesses(), holder);
    const isSufficient = workflow.base === undefined || (process !== undefined && process === holder);
    const start = isSufficient ? received : { ...received, workflow: history.whole() };
    this.#deciding.set(start, history);
    if (process) this.#holders.set(history, new WeakRef(process));
    else this.#holders.delete(history);
    return isIsolated ? this.#isolate(key, start) : this.#assign(key, start, process);
  }

  #retain(start: Start, decision: Decision): void {
    const history = this.#deciding.get(start) as MergedHistory;
    const isUseful = history.cursor !== undefined || (this.#parks && this.#options.processes > 1);
    if (isUseful && this.#histories.retain(history)) decision.cached = history.cursor;
  }

  #isolate(key: string, start: Start): true {
    this.#isolation.add(key, start);
    this.#reconcile();
    return true;
  }

  #assign(key: string, start: Start, process: HandlerProcess | undefined): boolean {
    process?.start(key, start);
    if (process?.isRetired) this.#reconcile();
    return process !== undefined;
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
    if (loaded.length > 0) this.hasTransfers = active.every((each) => each.hasTransfers || !each.versions);
    const versions = lowestVersions(loaded);
    if (loaded.length > 0 && !isDeepStrictEqual(versions, this.#versions)) this.#versions = versions;
  }
}

function mustRunAlone({ isolate, disconnect_tolerance_ms: toleranceMs }: Start): boolean {
  return Boolean(isolate || toleranceMs);
}
