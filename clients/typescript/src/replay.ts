// Replays a workflow function against its history, and derives one decision.
//
// Outcomes are delivered one at a time, in the order in which the steps finished, and only when the function has nothing left to do.
// Concurrent branches and `Promise.race` therefore behave alike in every replay. The event loop does not turn in the meantime, so a
// timer or a request never completes. Once the decision is final, the promises of the flow stay pending, and no `finally` block runs.

import { Audit } from "./audit.js";
import { Branches } from "./branches.js";
import { decodeResult } from "./codec.js";
import { currentAttempt } from "./context.js";
import { checkStepName } from "./definition.js";
import { describeError, Fail, SignalTimeout, TaskFailed } from "./errors.js";
import { clip } from "./json.js";
import type { Cleanup, Decision, History, NewStep, StepRecord } from "./protocol.js";

// The cluster's limits.
export const STEPS_MAX = 1000;
export const HISTORY_BYTES_MAX = 2 * 1024 * 1024;
/** The cluster's limit of 1 MiB, less the room for the awaited names or the outcome. */
const ADDITIONS_BYTES_MAX = 700 * 1024;

const FOREIGN =
  "awaits something other than its flow, such as a timer or a request: move that into a step or flow.value()";

/** The fake timers of test runners replace the method later. */
const nextTick = process.nextTick.bind(process);

const warnings = new Set<string>();

function warnOnce(message: string): void {
  if (!warnings.has(message)) process.emitWarning(message);
  warnings.add(message);
}

interface Waiter {
  mode: "all" | "any";
  missing: Set<string>;
  resolve(): void;
}

interface Value {
  name: string;
  /** The position in the function, if the value is new. */
  place: Error | undefined;
  compute(): Promise<string>;
  resolve(text: string): void;
}

/**
 * The history of a workflow, and what one call of its function adds to it.
 *
 * @internal
 */
export class Replay {
  readonly id: string;
  readonly version: number;
  readonly values: Map<string, string>;
  readonly audit: Audit;
  /** The started tasks that are not part of a race. A success waits for them. */
  readonly required = new Set<string>();
  readonly branches = new Branches();
  readonly #kind: string;
  readonly #undelivered: StepRecord[];
  readonly #delivered = new Map<string, StepRecord>();
  readonly #kinds: Map<string, string>;
  readonly #claimed = new Set<string>();
  readonly #waiters = new Set<Waiter>();
  readonly #requestedValues: Value[] = [];
  /** The errors that the function has received, and the names of their steps. */
  readonly #failures = new Map<unknown, string>();
  readonly #added = { values: [] as [string, string][], cleanups: [] as Cleanup[], steps: [] as NewStep[] };
  #addedBytes = 0;
  #count: number;
  /** Set when the function has returned. Branches that it has not awaited can still be running. */
  #returned: { result: unknown } | undefined;
  /** The losers of races that were pending when the function returned. */
  #losers: unknown[] | undefined;
  /** The steps that were requested too late to start. Their promises stay pending. */
  readonly #withheld = new Set<string>();
  /** Waits for the required tasks after the function has returned. */
  readonly #lastWaiter: Waiter = { mode: "all", missing: new Set(), resolve: () => undefined };
  /** Set as soon as the workflow has an outcome, or the function has made a mistake. */
  #end: { result: unknown } | { error: unknown } | undefined;
  /** True if the function has thrown the error in `#end`. An exceeded limit or a lost result can end the replay anywhere. */
  #hasThrown = false;
  /** Set while the function of a value runs. */
  #interrupt: (() => void) | undefined;

  constructor(
    kind: string,
    { run, version, values = {}, cleanups = [], steps = [] }: History,
    latest: number,
    isStrict: boolean,
  ) {
    this.id = run;
    this.version = version ?? latest;
    this.values = new Map(Object.entries(values));
    this.#kind = kind;
    this.#undelivered = steps.filter(({ state }) => state).reverse();
    this.#kinds = new Map(steps.map(({ name, kind }) => [name, kind]));
    for (const name of cleanups) this.#kinds.set(name, "cleanup");
    this.#count = this.#kinds.size;
    this.audit = new Audit(kind, run, this.#kinds.keys(), isStrict);
    for (const name of this.values.keys()) this.#kinds.set(name, "value");
    const texts = [...this.values.values(), ...steps.map(({ result = "" }) => result)];
    const bytes = texts.reduce((sum, text) => sum + text.length, 0);
    if (2 * this.#count > STEPS_MAX || 2 * bytes > HISTORY_BYTES_MAX)
      warnOnce(`a workflow ${kind} has used half of its 1,000 steps or its 2 MiB of history`);
  }

  /** Calls the function and returns the decision. Rejects with the error of a bug in the function. */
  async decide(call: () => unknown, encode: (result: unknown) => string | undefined): Promise<Decision> {
    await this.#drive(call);
    this.#checkBranches();
    const { values, cleanups, steps } = this.#added;
    const decision = { version: this.version, values: Object.fromEntries(values), cleanups, steps };
    const end = this.#end;
    // A timer can still resume the function.
    this.#end = { result: undefined };
    if (!end) {
      const wait = this.#condition();
      this.audit.checkPath();
      return { ...decision, wait };
    }
    if ("error" in end) {
      const outcome = this.#failure(end.error);
      this.audit.noteEffect("fails", () => end.error);
      if (this.#hasThrown) this.audit.checkPath();
      return { ...decision, steps: [], outcome };
    }
    this.audit.noteEffect("returns", () => undefined);
    this.audit.checkPath();
    this.#reportIgnoredFailures();
    try {
      return { ...decision, steps: [], outcome: { result: encode(end.result) ?? "null" } };
    } catch (error) {
      return { ...decision, steps: [], outcome: { error: describeError(error) } };
    }
  }

  /** Runs a part of a flow method, unless the decision is final. The function cannot mistake its errors for those of a step. */
  attempt<T>(operation: () => T): T | undefined {
    this.#interrupt?.();
    try {
      if (!this.#end) return operation();
    } catch (error) {
      this.abort(error);
    }
    return undefined;
  }

  /** Like `attempt`, but stays pending unless the operation succeeds. */
  read<T>(operation: () => T): Promise<T> {
    return new Promise((resolve) => this.attempt(() => resolve(operation())));
  }

  /** Ends the replay with an error, which the function cannot catch. */
  abort(error: unknown): void {
    this.#end ??= { error };
  }

  checkDirectCall(kind: string): void {
    try {
      this.audit.reportDirectCall(kind);
    } catch (error) {
      this.abort(error);
      throw error;
    }
  }

  /** Treats the members of `Promise.race` or `Promise.any` like those of `flow.first`. */
  race(race: unknown, members: readonly unknown[], isArray: boolean): void {
    this.branches.addRace(race, members);
    // Released programs can rely on the completion of steps in another iterable.
    if (isArray) for (const member of members) this.required.delete(this.branches.sourceOf(member) ?? "");
  }

  /** Reserves a name, and returns true if the history does not have it. */
  claim(name: string, kind: string): boolean {
    checkStepName(name);
    if (this.#claimed.has(name))
      throw new Error(
        `the name ${JSON.stringify(name)} is used twice: in a loop, include the index in the name`,
      );
    this.#claimed.add(name);
    this.audit.reach(name);
    const recorded = this.#kinds.get(name);
    if (recorded === undefined || recorded === kind) return recorded === undefined;
    throw new Error(
      `the step ${JSON.stringify(name)} was recorded as ${recorded}, but is now ${kind}: ` +
        "restore it, and use flow.version to change it for new workflows",
    );
  }

  addStep(step: NewStep): void {
    if (this.#withhold(step.name)) return;
    this.#charge(step, 1);
    this.#added.steps.push(step);
    this.audit.noteEffect(`starts the step ${JSON.stringify(step.name)}`, () => new Error());
  }

  addCleanup(cleanup: Cleanup): void {
    this.#charge(cleanup, 1);
    this.#added.cleanups.push(cleanup);
    this.audit.noteEffect(`registers the cleanup ${JSON.stringify(cleanup.name)}`, () => new Error());
  }

  record(name: string, text: string): void {
    this.#charge([name, text], 0);
    this.#added.values.push([name, text]);
    this.values.set(name, text);
  }

  /** Resolves to the JSON text of a value. A new value and a recorded one resolve at the same point of the replay. */
  value(name: string, compute: () => Promise<string>): Promise<string> {
    return new Promise((resolve) =>
      this.attempt(() => {
        const place = this.claim(name, "value") ? new Error() : undefined;
        if (place && this.#withhold(name)) return;
        this.#requestedValues.push({ name, place, compute, resolve });
      }),
    );
  }

  /** Resolves when the outcomes of the steps have been delivered. */
  wait(mode: Waiter["mode"], names: readonly string[]): Promise<void> {
    return new Promise((resolve) =>
      this.attempt(() => {
        const missing = names.filter((name) => !this.#delivered.has(name));
        if (mode === "all" ? missing.length === 0 : missing.length < names.length) resolve();
        else this.#waiters.add({ mode, missing: new Set(missing), resolve });
      }),
    );
  }

  earliest(names: ReadonlyMap<string, unknown>): string | undefined {
    return [...this.#delivered.keys()].find((name) => names.has(name));
  }

  /** Returns the JSON result of a delivered step, or throws its error. */
  result(name: string): unknown {
    const { id, kind, state = "", result, error, unavailable } = this.#delivered.get(name) as StepRecord;
    if (state !== "succeeded") {
      const isTimeout = kind === "signal" && state === "timed_out";
      const failure = isTimeout ? new SignalTimeout(name) : new TaskFailed(id, state, error);
      this.#failures.set(failure, name);
      throw failure;
    }
    if (unavailable)
      this.abort(
        new Fail(`the result of the step ${JSON.stringify(name)} is not available (${unavailable})`),
      );
    return decodeResult(id, result, undefined);
  }

  async #drive(call: () => unknown): Promise<void> {
    const attempt = currentAttempt.getStore();
    if (!attempt) throw new Error("a decision needs an attempt");
    // The worker must not wait for the promises that a replay leaves pending.
    const scope = { ...attempt, start: { ...attempt.start, hasEnded: true }, replay: this };
    const stopObserving = this.branches.observe(() => currentAttempt.getStore() === scope);
    // Only foreign work can settle a promise of the function during a value's function, or after the replay.
    let isOver = false;
    const onSettled = (): void =>
      isOver ? warnOnce(`the workflow ${this.#kind} ${FOREIGN}`) : this.#interrupt?.();
    try {
      // A tick runs after the microtasks only if a microtask has requested it.
      await Promise.resolve();
      currentAttempt.run(scope, () => void this.#run(call));
      do {
        await new Promise((resolve) => nextTick(resolve));
        this.branches.watch(onSettled);
        // The promises that have already settled report that now.
        await Promise.resolve();
      } while (!this.#end && ((await this.#deliverValue()) || (!this.#succeed() && this.#deliverOutcomes())));
    } finally {
      stopObserving();
      nextTick(() => (isOver = true));
    }
  }

  async #run(call: () => unknown): Promise<void> {
    try {
      const result = await call();
      this.attempt(() => (this.#returned = { result }));
    } catch (error) {
      this.attempt(() => {
        this.#hasThrown = true;
        this.abort(error);
      });
    }
  }

  async #deliverValue(): Promise<boolean> {
    const value = this.#requestedValues.shift();
    if (!value) return false;
    if (!this.values.has(value.name)) {
      try {
        // The effects of a value's function do not wait for the decision.
        this.audit.noteEffect(`computes the value ${JSON.stringify(value.name)}`, () => value.place);
        this.audit.checkPath();
        this.record(value.name, await this.#compute(value));
      } catch (error) {
        this.abort(error);
      }
      this.#interrupt = undefined;
    }
    if (!this.#end) value.resolve(this.values.get(value.name) as string);
    return true;
  }

  /** Calls a value's function. Rejects if the flow is used meanwhile, because the function may then wait forever. */
  #compute(value: Value): Promise<string> {
    return new Promise((resolve, reject) => {
      this.#interrupt = () => {
        const error = new Error(`the function of flow.value() uses the flow, or the workflow ${FOREIGN}`);
        this.abort(error);
        reject(error);
      };
      value.compute().then(resolve, reject);
    });
  }

  /** Ends the replay if the function has returned and the required tasks have finished. Returns true in that case. */
  #succeed(): boolean {
    if (!this.#returned) return false;
    this.#losers ??= this.branches.losers();
    const isMissing = (name: string): boolean => !this.#delivered.has(name) && !this.#withheld.has(name);
    this.#lastWaiter.missing = new Set([...this.required].filter(isMissing));
    if (this.#lastWaiter.missing.size > 0) this.#waiters.add(this.#lastWaiter);
    else this.#end ??= this.#returned;
    return this.#end !== undefined;
  }

  /**
   * Withholds a new step or value if the function has returned and the loser of a race may be requesting it. Returns true in that case.
   * JavaScript does not reveal which async function is running, so this affects all branches.
   */
  #withhold(name: string): boolean {
    const mayRun = (loser: unknown): boolean => {
      const source = this.branches.sourceOf(loser);
      return this.branches.isPending(loser) && (source === undefined || this.#delivered.has(source));
    };
    if (!this.#losers?.some(mayRun)) return false;
    this.#withheld.add(name);
    this.audit.reportWithheld(name);
    return true;
  }

  /** Delivers outcomes until one of them resumes the function. Returns false if none does. */
  #deliverOutcomes(): boolean {
    for (let step = this.#undelivered.pop(); step; step = this.#undelivered.pop()) {
      const { name } = step;
      this.#delivered.set(name, step);
      const waiting = this.#waiters.size;
      for (const waiter of this.#waiters) {
        if (!waiter.missing.delete(name) || (waiter.mode === "all" && waiter.missing.size > 0)) continue;
        this.#waiters.delete(waiter);
        waiter.resolve();
      }
      if (this.#waiters.size < waiting) return true;
    }
    return false;
  }

  /** Returns the condition under which the function can continue. */
  #condition(): Decision["wait"] {
    const [first, ...others] = this.#waiters;
    if (!first) throw new Error(`the workflow ${this.#kind} ${FOREIGN}`);
    if (others.length === 0 && first.mode === "all") return { all: [...first.missing] };
    const names = [first, ...others].flatMap(({ mode, missing }) =>
      [...missing].slice(mode === "all" ? -1 : 0),
    );
    return { any: [...new Set(names)].filter((name) => !this.#withheld.has(name)) };
  }

  /** Treats the unhandled error of a branch like an error of the function, if the app is strict. */
  #checkBranches(): void {
    const hasFailed = this.#end !== undefined && "error" in this.#end;
    if (hasFailed && !this.#hasThrown) return;
    const succeeds = this.#end !== undefined && !hasFailed;
    for (const error of this.branches.unhandledErrors()) {
      // The function can still await a branch that has failed without a bug.
      if (this.#failures.has(this.#unwrap(error)) || (error instanceof Fail && !succeeds)) continue;
      try {
        this.audit.reportUnhandled(error);
      } catch {
        this.#end = { error };
        this.#hasThrown = true;
        return;
      }
    }
  }

  #reportIgnoredFailures(): void {
    const unhandled = new Set(this.branches.unhandledErrors().map((error) => this.#unwrap(error)));
    const ignored = new Set(this.required);
    for (const error of unhandled) ignored.add(this.#failures.get(error) ?? "");
    for (const [error, name] of this.#failures) if (!unhandled.has(error)) ignored.delete(name);
    for (const { name, state } of this.#delivered.values())
      if (state !== "succeeded" && ignored.has(name)) this.audit.reportIgnored(name);
  }

  /** Returns the first error of a `Promise.any` whose members are failed steps, and otherwise `thrown`. */
  #unwrap(thrown: unknown): unknown {
    const isAny =
      thrown instanceof AggregateError && thrown.errors.every((error) => this.#failures.has(error));
    return isAny ? thrown.errors[0] : thrown;
  }

  /** Returns the outcome for an error that fails the workflow, and throws any other. */
  #failure(thrown: unknown): Decision["outcome"] {
    const cause = this.#unwrap(thrown);
    // `Fail` can wrap the error of a step, which a retry of the workflow then repeats.
    const step = this.#failures.get(cause instanceof Fail ? cause.cause : cause);
    if (step === undefined && !(cause instanceof Fail)) throw thrown;
    const error = describeError(cause);
    if (!(cause instanceof TaskFailed)) return { error, step };
    const message = clip(`step ${step} failed: ${cause.message}`, 512);
    return { error: { ...error, type: cause.type, message }, step };
  }

  #charge(entry: object, steps: number): void {
    this.#count += steps;
    if (this.#count > STEPS_MAX)
      throw new Fail(`the workflow exceeds the limit of ${STEPS_MAX} steps: continue in a new workflow`);
    this.#addedBytes += Buffer.byteLength(JSON.stringify(entry));
    if (this.#addedBytes > ADDITIONS_BYTES_MAX) {
      throw new RangeError(
        `the workflow adds more than ${ADDITIONS_BYTES_MAX / 1024} KiB of steps and values without waiting: ` +
          "start the steps in batches, or pass references to large data",
      );
    }
  }
}
