// The test mode: an in-memory queue that runs attempts with the same code as a worker.

import { type Backend, checkMembers, unknownTask } from "../backend.js";
import type { Codec } from "../codec.js";
import { currentAttempt } from "../context.js";
import type { Handler } from "../definition.js";
import { RequestError, ResultExpired } from "../errors.js";
import type { Status } from "../handle.js";
import { randomId } from "../id.js";
import type { Message } from "../message.js";
import { parsePayload } from "../payload.js";
import type {
  Decision,
  History,
  Published,
  RemoteError,
  Report,
  Start,
  Submission,
  TaskDocument,
  TaskResult,
} from "../protocol.js";
import type { Runtime } from "../runtime.js";
import type { Storage } from "../storage.js";
import type { Follow } from "../stream.js";
import { createStub, type Implementation } from "../task.js";
import type { SubmittedTask, Testing } from "./api.js";
import { failing, Recordings } from "./streams.js";
import { type Final, type Role, Run } from "./workflow.js";
import { type Duration, milliseconds } from "../time.js";

/** Bounds the wait for the result of a task that keeps snoozing. */
const SNOOZES_MAX = 100;
/** Bounds the wait for a result while other workflows keep sleeping. */
const TIMERS_MAX = 100_000;

/** Large values stay inline, so nothing is downloaded. */
const STORAGE: Storage = { download: () => Promise.reject(new RequestError("test mode has no values", 404)) };

interface Entry {
  task: Submission;
  after: Entry[];
  attempts: number;
  failures: number;
  failure?: Start["failure"];
  progress: Report;
  checkpoint?: string;
  /** Set while an attempt is running. */
  running?: AbortController;
  outcome?: TaskResult & Final;
  /** Set for a workflow. */
  run?: Run;
  /** Replaces `run` once the stub of the workflow starts. It only holds the messages. */
  stubbed?: Run;
  /** Set for the tasks of a workflow. */
  step?: Start["step"];
  nominal?: Start["nominal"];
  /** Set for a decision. */
  history?: History | undefined;
  /** The error that dependents inherit, if this task or one of its dependencies failed. */
  cause?: RemoteError | undefined;
  listeners: Set<(outcome: TaskResult & Final) => void>;
}

/** @internal */
export class TestBackend implements Backend, Testing {
  readonly #runtime: Runtime;
  readonly #codec: Codec | undefined;
  readonly #eager: boolean;
  #onClose: (() => void) | undefined;
  readonly #entries = new Map<string, Entry>();
  readonly #waiting = new Set<Entry>();
  /** The waiting tasks that are skipped until the next call of `run`. */
  readonly #snoozed = new Set<Entry>();
  readonly #byKey = new Map<string, Entry>();
  readonly #recordings = new Recordings();
  readonly #stubs = new Map<string, Implementation>();
  /** The workflows of each business key that `sendOrStart` has used. They run one at a time. */
  readonly #byBusinessKey = new Map<string, Entry[]>();
  /** The simulated time of workflows. It starts at the real time. */
  #nowMs = Date.now();
  /** The nominal time of new tasks. Steps have that of their workflow. */
  #nominal: Start["nominal"];
  /** The earliest timer is the last. */
  readonly #timers: { dueMs: number; callback(): void }[] = [];
  #startUp: Promise<void> | undefined;
  /** True while the startup hooks run. Tasks that they submit must wait for them. */
  #isStartingUp = false;
  #lastRun: Promise<unknown> = Promise.resolve();

  constructor(runtime: Runtime, codec: Codec | undefined, eager: boolean, onClose: () => void) {
    this.#runtime = runtime;
    this.#codec = codec;
    this.#eager = eager;
    this.#onClose = onClose;
  }

  get submitted(): SubmittedTask[] {
    const entries = [...this.#entries.values()].filter(({ history }) => !history);
    return entries.map((entry) => {
      const { id, kind, payload } = entry.task;
      return {
        id,
        kind,
        args: parsePayload(payload, this.#codec).args ?? [],
        state: stateOf(entry),
        attempts: entry.attempts,
      };
    });
  }

  setNominalTime(localTime: string, zone = "UTC"): void {
    // Only an existing time in this form survives the round trip.
    if (new Date(`${localTime}Z`).toJSON() !== `${localTime}.000Z`)
      throw new RangeError(`invalid local time "${localTime}": expected the form 2026-01-01T00:30:00`);
    this.#nominal = { local_time: localTime, zone };
  }

  async run({ advance = 0 }: { advance?: Duration } = {}): Promise<void> {
    const untilMs = this.#nowMs + milliseconds(advance, "advance");
    this.#snoozed.clear();
    do await this.#runDue();
    while (this.#fireTimer(untilMs));
    this.#nowMs = Math.max(this.#nowMs, untilMs);
  }

  stub(task: object, handler: unknown): void {
    const stub = createStub(task, handler as Handler);
    this.#stubs.set(stub.definition.kind, stub);
  }

  #setTimer(delayMs: number, callback: () => void): void {
    const dueMs = this.#nowMs + delayMs;
    const position = this.#timers.findLastIndex((timer) => timer.dueMs > dueMs) + 1;
    this.#timers.splice(position, 0, { dueMs, callback });
  }

  /** Lets a step of a workflow wait for the simulated clock. */
  #defer(entry: Entry, delayMs: number): void {
    this.#waiting.delete(entry);
    this.#setTimer(delayMs, () => entry.outcome ?? this.#waiting.add(entry));
  }

  /** Advances the clock to the next timer. Returns false if there is none until `untilMs`. */
  #fireTimer(untilMs: number): boolean {
    const timer = this.#timers.at(-1);
    if (!timer || timer.dueMs > untilMs) return false;
    this.#timers.pop();
    this.#nowMs = timer.dueMs;
    timer.callback();
    return true;
  }

  async #runIfEager(): Promise<void> {
    if (this.#eager && !this.#isInHandler() && !this.#isStartingUp) await this.#runDue();
  }

  #runDue(): Promise<void> {
    // A handler that waits for another task cannot wait for the run that it is part of.
    if (this.#isInHandler()) return this.#drain();
    const run = this.#lastRun.then(() => this.#drain());
    this.#lastRun = Promise.allSettled([run]);
    return run;
  }

  async close(): Promise<void> {
    if (!this.#onClose) return;
    this.#onClose();
    this.#onClose = undefined;
    if (this.#startUp) await this.#runtime.shutDown?.();
  }

  async submit(tasks: Submission[]): Promise<(string | RequestError)[]> {
    const stored = new Map<string, Entry>();
    const ids: string[] = [];
    for (const task of tasks) {
      const after = (task.after ?? []).flatMap((id) => stored.get(id) ?? []);
      const afterIds = after.map((entry) => entry.task.id);
      const error = checkMembers(task, afterIds);
      if (error) return [...ids, error];
      const entry = this.#store(task, after);
      stored.set(task.id, entry);
      ids.push(entry.task.id);
    }
    await this.#runIfEager();
    return ids;
  }

  defer(task: Submission): string {
    return this.#store(task, []).task.id;
  }

  async startRun(job: string): Promise<string> {
    throw new Error(`cannot start job ${job} in test mode: only a cluster can run jobs`);
  }

  watch(id: string, listener: (outcome: TaskResult | Error) => void): () => void {
    const entry = this.#entries.get(id);
    if (!entry || entry.outcome) {
      listener(entry?.outcome ?? unknownTask(id));
    } else {
      entry.listeners.add(listener);
      this.#runUntil(entry, () => entry.outcome !== undefined).catch((error: unknown) =>
        listener(error instanceof Error ? error : new Error(String(error))),
      );
    }
    return () => entry?.listeners.delete(listener);
  }

  readonly follow: Follow = (id, after, sink) => {
    const entry = this.#entries.get(id);
    if (!entry) return failing(sink, new ResultExpired(id));
    return this.#recordings.follow(id, after, sink, (isDone) => this.#runUntil(entry, isDone));
  };

  async peek(id: string): Promise<TaskResult | undefined> {
    await this.run();
    const entry = this.#entries.get(id);
    return entry ? entry.outcome : unknownTask(id);
  }

  async status(id: string): Promise<Status> {
    const entry = this.#entries.get(id);
    if (!entry) throw new ResultExpired(id);
    return {
      state: stateOf(entry),
      attempts: entry.attempts,
      percent: entry.progress.percent,
      message: entry.progress.message,
    };
  }

  async cancel(id: string): Promise<void> {
    const entry = this.#entries.get(id);
    if (entry) this.#cancel(entry);
    // The cleanups of a workflow.
    if (entry?.run) await this.#runIfEager();
  }

  async signal(id: string, name: string, value: string): Promise<void> {
    this.#workflow(id).run.signal(name, value);
    await this.#runIfEager();
  }

  async send(id: string, message: Message): Promise<void> {
    this.#workflow(id).run.send(message);
    await this.#runIfEager();
  }

  async sendOrStart(task: TaskDocument, message: Message): Promise<string> {
    const key = businessKeyOf(task);
    const workflows =
      this.#byBusinessKey.get(key) ??
      [...this.#entries.values()].filter((entry) => businessKeyOf(entry.task) === key);
    this.#byBusinessKey.set(key, workflows);
    const receiver =
      workflows.find(({ run, stubbed }) => (run ?? stubbed)?.isRepetition(message.key)) ??
      workflows.find(({ run }) => run?.isStarted && run.acceptsMessages) ??
      workflows.find(({ stubbed, outcome }) => stubbed && !outcome) ??
      this.#nextWorkflow(task, message);
    (receiver.run ?? receiver.stubbed)?.send(message, task);
    await this.#runIfEager();
    return receiver.task.id;
  }

  async published(id: string, name: string, waits: boolean): Promise<Published> {
    const { entry, run } = this.#workflow(id);
    if (waits) await this.#runUntil(entry, () => run.published.has(name) || entry.outcome !== undefined);
    else await this.run();
    return { state: stateOf(entry), value: run.published.get(name) };
  }

  /** Returns the waiting workflow with the unique key of `task`. If there is none, `message` starts one. */
  #nextWorkflow(task: TaskDocument, message: Message): Entry {
    const id = randomId();
    const entry = this.#store({ ...task, id }, []);
    if (entry.run && entry.task.id === id) entry.run.inbox.startingKey = message.key;
    return entry;
  }

  #workflow(id: string): { entry: Entry; run: Run } {
    const entry = this.#entries.get(id);
    if (!entry) throw new ResultExpired(id);
    if (!entry.run) throw new RequestError(`task ${id} is not a workflow`, 400);
    return { entry, run: entry.run };
  }

  #cancel(entry: Entry): void {
    if (entry.running) entry.running.abort();
    else if (entry.run) entry.run.stop({ state: "cancelled" });
    else if (!entry.outcome) this.#finish(entry, { state: "cancelled" });
  }

  /** Runs tasks and advances the clock until `isDone`. Rejects if workflows prevent that. */
  async #runUntil(entry: Entry, isDone: () => boolean): Promise<void> {
    for (let snoozes = 0, timers = 0; timers < TIMERS_MAX;) {
      await this.run();
      // Time must not pass while the timer of a concurrent wait has work left.
      for (let last; last !== this.#lastRun && !this.#isInHandler() && !isDone();)
        await (last = this.#lastRun);
      if (isDone() || entry.running) return;
      if (this.#snoozed.size > 0) {
        if (++snoozes < SNOOZES_MAX) continue;
        throw new Error(`${entry.task.kind} has not finished after ${SNOOZES_MAX} snoozes`);
      }
      if (!this.#fireTimer(Infinity)) break;
      timers++;
    }
    // Without a workflow of its own, the task depends on one.
    const involved = entry.run?.isStarted ? this.#withDescendants(entry) : [...this.#entries.values()];
    const runs = involved.flatMap(({ run, outcome }) => (run?.isStarted && !outcome ? run.describe() : []));
    if (runs.length > 0) throw new Error(runs.join("\n"));
  }

  #withDescendants(workflow: Entry): Entry[] {
    const children = [...this.#entries.values()].filter(
      ({ run, step, outcome }) => run && !outcome && step?.run === workflow.task.id,
    );
    return [workflow, ...children.flatMap((child) => this.#withDescendants(child))];
  }

  #isInHandler(): boolean {
    return this.#entries.get(currentAttempt.getStore()?.context().id ?? "")?.running !== undefined;
  }

  /** `ancestors` are the workflows above the task. */
  #store(task: Submission, after: Entry[], ancestors: readonly Submission[] = []): Entry {
    const { idempotency_key: key, unique } = task;
    const repeated = key === undefined ? undefined : this.#byKey.get(key);
    if (repeated) return repeated;
    const isTwin = (other: Entry): boolean => other.task.kind === task.kind && other.task.unique === unique;
    let entry = unique === undefined ? undefined : [...this.#waiting].find(isTwin);
    if (!entry) {
      entry = { task, after, attempts: 0, failures: 0, progress: {}, listeners: new Set() };
      entry.nominal = this.#nominal;
      if (task.workflow) entry.run = this.#createRun(entry, ancestors);
      this.#byBusinessKey.get(businessKeyOf(task))?.push(entry);
      this.#entries.set(task.id, entry);
      this.#waiting.add(entry);
    } else if (task.debounce) {
      entry.task.payload = task.payload;
    }
    if (key !== undefined) this.#byKey.set(key, entry);
    return entry;
  }

  #createRun(workflow: Entry, ancestors: readonly Submission[]): Run {
    const attach = (entry: Entry, role: Role, onFinished: (final: Final) => void): (() => void) => {
      const { delay } = entry.task;
      entry.step = { run: workflow.task.id, workflow: workflow.task.kind, ...role };
      entry.nominal = workflow.nominal;
      this.#recordings.link(entry.task.id, workflow.task.id);
      if (delay) this.#defer(entry, milliseconds(delay, "delay"));
      entry.listeners.add(onFinished);
      return () => this.#cancel(entry);
    };
    return new Run(workflow.task, ancestors, {
      submitStep: (task, role, onFinished) =>
        attach(this.#store(task, [], [...ancestors, workflow.task]), role, onFinished),
      submitDecision: (task, history, hasInputs, onFinished) => {
        const entry = this.#store(task, hasInputs ? workflow.after : []);
        entry.history = history;
        return attach(entry, { step: "" }, onFinished);
      },
      nowMs: () => this.#nowMs,
      setTimer: (delayMs, callback) => this.#setTimer(delayMs, callback),
      forward: (messages) => {
        const [oldest] = messages;
        if (oldest?.task) this.#nextWorkflow(oldest.task, oldest).run?.inbox.addForwarded(messages);
      },
      conclude: (final) =>
        ["succeeded", "cancelled"].includes(final.state)
          ? this.#finish(workflow, final)
          : this.#fail(workflow, final),
    });
  }

  async #drain(): Promise<void> {
    if (!this.#startUp) {
      this.#isStartingUp = true;
      this.#startUp = this.#runtime.startUp().finally(() => (this.#isStartingUp = false));
    }
    await this.#startUp;
    for (let entry = this.#next(); entry; entry = this.#next()) {
      // The stub of a workflow runs as an ordinary task.
      if (entry.run && this.#stubs.has(entry.task.kind)) {
        entry.stubbed = entry.run;
        entry.run = undefined;
      }
      const unmet = entry.after.find(({ outcome }) => outcome?.state !== "succeeded");
      if (unmet) {
        entry.cause = unmet.cause;
        const error = unmet.cause ?? { message: `dependency ${unmet.task.id} did not succeed` };
        if (entry.run) entry.run.stop({ state: "cancelled", error });
        else this.#finish(entry, { state: "cancelled", error });
      } else if (entry.run) {
        this.#waiting.delete(entry);
        entry.run.start();
      } else {
        await this.#attempt(entry);
      }
    }
  }

  #next(): Entry | undefined {
    let best: Entry | undefined;
    for (const entry of this.#waiting) {
      const isBetter = !best || (entry.task.priority ?? 0) > (best.task.priority ?? 0);
      if (isBetter && this.#isReady(entry)) best = entry;
    }
    return best;
  }

  #isReady(entry: Entry): boolean {
    if (this.#snoozed.has(entry) || !entry.after.every(({ outcome }) => outcome)) return false;
    const rivals = entry.run && this.#byBusinessKey.get(businessKeyOf(entry.task));
    return !rivals?.some(({ run, stubbed, outcome }) => (stubbed || run?.isStarted) && !outcome);
  }

  async #attempt(entry: Entry): Promise<void> {
    const { id, kind, payload, retries = 0 } = entry.task;
    const number = ++entry.attempts;
    const { signal } = (entry.running = new AbortController());
    this.#waiting.delete(entry);
    const start = {
      attempt: { task: id, number },
      kind,
      payload,
      token: `${"0".repeat(32)}:1:${id}.${number}`,
      retries_left: retries - entry.failures,
      failure: entry.failure,
      checkpoint: entry.checkpoint,
      workflow: entry.history,
      step: entry.step,
      inputs: entry.after.flatMap(({ outcome }) => outcome ?? []),
      nominal: entry.nominal,
    };
    const report = (report: Report): void => {
      if (report.checkpoint === undefined) entry.progress = report;
      else entry.checkpoint = report.checkpoint;
    };
    const stub = entry.history ? undefined : this.#stubs.get(kind);
    const stream = entry.history ? undefined : this.#recordings.begin(start);
    const { outcome, result, decision, error, permanent, snoozed, retry_after_ms } =
      await this.#runtime.execute(start, { signal, report, write: stream?.write, storage: STORAGE }, stub);
    stream?.close();
    entry.running = undefined;
    entry.progress = {};
    if (signal.aborted) this.#finish(entry, { state: "cancelled" });
    // Test mode sends whole histories, so none can be missing.
    else if (outcome === "succeeded")
      this.#finish(entry, { state: "succeeded", result, decision: decision as Decision | undefined });
    else if (snoozed && entry.step) this.#defer(entry, retry_after_ms || 1);
    else if (snoozed) {
      this.#waiting.add(entry);
      this.#snoozed.add(entry);
    } else if (!permanent && entry.failures++ < retries) this.#waiting.add(entry);
    else this.#fail(entry, { state: permanent || retries === 0 ? "failed" : "dead", error, permanent });
  }

  #fail(entry: Entry, final: Final): void {
    const { id, payload, on_failure_kind: callback } = entry.task;
    const { state, error } = final;
    entry.cause = { ...error, message: `dependency ${id} failed: ${error?.message}` };
    if (callback) {
      const task = { id: randomId(), kind: callback, worker: true, payload } as const;
      this.#store(task, []).failure = { id, state, error };
    }
    this.#finish(entry, final);
  }

  #finish(entry: Entry, outcome: Final): void {
    entry.outcome = { ...outcome, id: entry.task.id };
    this.#waiting.delete(entry);
    this.#recordings.end(entry.task.id, outcome.state);
    entry.stubbed?.concludeStub(outcome);
    for (const listener of entry.listeners) listener(entry.outcome);
  }
}

function businessKeyOf({ kind, unique }: TaskDocument): string {
  return JSON.stringify([kind, unique]);
}

function stateOf({ outcome, running, run, after }: Entry): string {
  if (outcome) return outcome.state;
  if (run?.isStarted) return "running";
  if (running) return running.signal.aborted ? "cancelling" : "running";
  return after.every((other) => other.outcome) ? "queued" : "blocked";
}
