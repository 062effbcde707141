// Replays a workflow function against its history, and derives one decision.
//
// Outcomes are delivered one at a time, in the order in which the steps finished, and only when the function has nothing left to do.
// Concurrent branches therefore behave alike in every replay. The event loop does not turn in the meantime, so a timer or a request
// never completes. Once the decision is final, the promises of the flow stay pending, and no `finally` block runs.

import { decodeResult } from "../codec.js";
import { currentAttempt, type RunningReplay } from "../context.js";
import { checkStepName } from "../definition.js";
import type { Defaults } from "../edition.js";
import { describeError, Fail, LimitExceeded } from "../errors.js";
import {
  type Cleanup,
  type Decision,
  DEPLOYMENTS_LEVEL,
  type History,
  HISTORY_BYTES_MAX,
  type NewStep,
  type StepRecord,
  STEPS_MAX,
} from "../protocol.js";
import { Additions } from "./additions.js";
import { Audit } from "./audit.js";
import type { Branch } from "./branch.js";
import { Branches } from "./branches.js";
import { Combinators, interceptCombinators } from "./combinators.js";
import { differs } from "./digest.js";
import { Failures } from "./failures.js";
import { Limits } from "./limits.js";
import { interceptConsole, warn, WithheldLines } from "./output.js";
import { AWAITED_RESTART, isRestart, Unwinding } from "./restart.js";
import { Timeline } from "./timeline.js";
import { type Wait, Waits } from "./waits.js";

/** The value that marks a workflow whose native races go by arrival. Release 0.4 has decided them by the order of settlement. */
const RACES_BY_ARRIVAL = "taskd:races";

/** The depth of the SDK's calls below a method of `Flow`. */
const OWN_FRAMES_MAX = 12;

const FOREIGN =
  "awaits something other than its flow, such as a timer or a request: move that into a step or flow.value()";

/** The fake timers of test runners replace the method later. */
const nextTick = process.nextTick.bind(process);

const warnings = new Set<string>();

function warnOnce(message: string): void {
  if (!warnings.has(message)) warn(message);
  warnings.add(message);
}

interface Value {
  name: string;
  /** The position in the function, if the value is new. */
  place?: Error | undefined;
  /** The error with which an earlier replay has rejected the value. */
  exceeded?: LimitExceeded | undefined;
  compute(): Promise<string>;
  resolve(text: string): void;
  reject(error: LimitExceeded): void;
}

/** The result of the function, or the payload of the workflow's successor. */
type Success = { result: unknown } | { payload: string };

/** Ends a check that has reached all recorded steps and needs a new value. */
export class CheckComplete extends Error {}

/** One call of a workflow function. */
export class Replay implements RunningReplay {
  readonly id: string;
  readonly version: number;
  /** True for `taskd-worker check`. The replay is then strict, and calls no hook or function of a value. */
  readonly isCheck: boolean;
  readonly timeline: Timeline;
  readonly additions: Additions;
  readonly audit: Audit;
  readonly branches = new Branches();
  /** The started tasks that are not part of a race. A success waits for them. */
  readonly required = new Set<string>();
  readonly #kind: string;
  readonly #hasEdition: boolean;
  readonly #unwinds: boolean;
  readonly #discardsArguments: boolean;
  readonly #isRevisited: boolean;
  /** The kind of each recorded step, or its role. */
  readonly #kinds: Map<string, string>;
  readonly #claimed = new Set<string>();
  /** The requested tasks and children, including the members of races. */
  readonly #tasks = new Set<string>();
  readonly #waits: Waits;
  readonly #combinators: Combinators;
  readonly #limits: Limits;
  readonly #failures = new Failures();
  readonly #requestedValues: Value[] = [];
  readonly #withheldLines = new WithheldLines();
  /** The steps that were requested too late to start. Their promises stay pending. */
  readonly #withheld = new Set<string>();
  /** Set when the function has returned or restarted. Branches that it has not awaited can still be running. */
  #success: Success | undefined;
  /** Set when the function has restarted. */
  #unwinding: Unwinding | undefined;
  /** True when the promise of the function has settled. */
  #hasExited = false;
  /** Set as soon as the workflow has an outcome, or the function has made a mistake. */
  #end: Success | { error: unknown } | undefined;
  /** True if the function has thrown the error in `#end`. An exceeded limit or a lost result can end the replay anywhere. */
  #hasThrown = false;
  /** Set while the function of a value runs. */
  #interrupt: (() => void) | undefined;

  constructor(kind: string, history: History, latest: number, defaults: Defaults, isCheck: boolean) {
    const hasEdition = defaults.strictReplay;
    const { run, version, values = {}, cleanups = [], steps = [], forced, isRevisited = false } = history;
    this.id = run;
    this.version = version ?? latest;
    this.isCheck = isCheck;
    this.#kind = kind;
    this.#hasEdition = hasEdition;
    this.#unwinds = defaults.unwindOnRestart;
    this.#discardsArguments = defaults.discardArguments && (history.level ?? 0) >= DEPLOYMENTS_LEVEL;
    this.#isRevisited = isRevisited;
    this.#kinds = new Map(steps.map(({ name, kind }) => [name, kind]));
    for (const name of cleanups) this.#kinds.set(name, "cleanup");
    const stepCount = this.#kinds.size;
    this.audit = new Audit(kind, run, forced ? [] : this.#kinds.keys(), hasEdition || isCheck);
    for (const name of Object.keys(values)) this.#kinds.set(name, "value");
    this.timeline = new Timeline(history);
    this.additions = new Additions(values, stepCount);
    if (this.#kinds.size === 0 && this.timeline.isUpgraded)
      this.additions.addInternalValue(RACES_BY_ARRIVAL, "true");
    this.#waits = new Waits(this.timeline);
    this.#combinators = new Combinators(this.branches, this.additions.values.has(RACES_BY_ARRIVAL));
    this.#limits = new Limits(this.additions, hasEdition);
    const texts = [...Object.values(values), ...steps.map(({ result = "" }) => result)];
    const bytes = texts.reduce((sum, text) => sum + text.length, 0);
    if (2 * stepCount > STEPS_MAX || 2 * bytes > HISTORY_BYTES_MAX)
      warnOnce(`a workflow ${kind} has used half of its 1,000 steps or its 2 MiB of history`);
  }

  /** Calls the function and returns the decision. Rejects with the error of a bug in the function. */
  async decide(call: () => unknown, encode: (result: unknown) => string | undefined): Promise<Decision> {
    interceptCombinators();
    if (this.#hasEdition) interceptConsole();
    await this.#drive(call);
    this.#checkBranches();
    const end = this.#end;
    // A timer can still resume the function.
    this.#end = { result: undefined };
    try {
      const seen = this.timeline.finished.length;
      const conclusion = this.#conclude(end, encode);
      const decision = { version: this.version, seen, ...this.additions.fields, ...conclusion };
      if (this.#discardsArguments && decision.steps.length > 0) decision.discard_arguments = true;
      return decision;
    } catch (error) {
      if (this.timeline.isRepeating) this.#withheldLines.release();
      throw error;
    }
  }

  /** Runs a part of a flow method, unless the decision is final. The function cannot mistake its errors for those of a step. */
  attempt<T>(operation: () => T): T | undefined {
    this.#interrupt?.();
    if (this.#unwinding?.isRejected) this.abort(new Error(AWAITED_RESTART));
    try {
      if (!this.#end) return operation();
    } catch (error) {
      this.abort(error);
    }
    return undefined;
  }

  /** Like `attempt`, but throws `LimitExceeded` if the app has an edition. `name` is that of a step or a cleanup. */
  attemptWithinLimits(name: string | undefined, operation: () => void): void {
    const { stackTraceLimit } = Error;
    // The frames of the SDK must not displace the position in the function from an error.
    Reflect.set(Error, "stackTraceLimit", stackTraceLimit + OWN_FRAMES_MAX);
    const exceeded = this.attempt(() => {
      const repeated = name === undefined ? undefined : this.#limits.repeat(name);
      try {
        if (!repeated) operation();
        return repeated;
      } catch (error) {
        return this.#reject(error, name);
      }
    });
    Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
    if (exceeded) throw exceeded;
  }

  /** Like `attempt`, but stays pending unless the operation succeeds. */
  read<T>(operation: () => T): Promise<T> {
    return new Promise((resolve) => this.attempt(() => resolve(operation())));
  }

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

  convertLimit(error: unknown): unknown {
    return this.#limits.convert(error) ?? error;
  }

  combine(name: string, members: unknown): Promise<unknown> {
    let promises: Promise<unknown>[];
    try {
      promises = [...(members as Iterable<unknown>)].map((member) => Promise.resolve(member));
    } catch (error) {
      return Promise.reject(error as Error);
    }
    // Released programs can rely on the completion of steps in another iterable.
    if ((name === "race" || name === "any") && Array.isArray(members))
      for (const promise of promises) this.required.delete(this.branches.of(promise).source ?? "");
    return this.#combinators.combine(name, promises);
  }

  withholdLine(write: () => void): boolean {
    const withholds = this.#hasEdition && this.timeline.isRepeating;
    if (withholds) this.#withheldLines.add(write);
    return withholds;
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
    this.branches.requests++;
    const recorded = this.#kinds.get(name);
    if (recorded === undefined || recorded === kind) return recorded === undefined;
    throw new Error(
      `the step ${JSON.stringify(name)} was recorded as ${recorded}, but is now ${kind}: ` +
        "restore it, and use flow.version to change it for new workflows",
    );
  }

  /** Warns if a recorded step had other arguments. A process that has already replayed the step does not check it again. */
  compareArguments(name: string, args: readonly unknown[]): void {
    const recorded = this.timeline.step(name)?.digest;
    if (recorded === undefined || (this.#isRevisited && this.timeline.isSeen(name))) return;
    if (differs(recorded, args)) this.audit.reportChangedArguments(name);
  }

  addStep(step: NewStep): void {
    if (this.#withhold(step.name)) return;
    this.additions.addStep(step);
    this.audit.noteEffect(`starts the step ${JSON.stringify(step.name)}`, () => new Error());
  }

  /** Makes a success wait for a task, whether it is new or recorded. */
  requireTask(name: string): void {
    this.required.add(name);
    this.#tasks.add(name);
    if (!this.#withheld.has(name)) this.branches.noteTask();
    else for (const member of this.branches.current().losingMembers()) member.hasWithheldTask = true;
  }

  addCleanup(cleanup: Cleanup): void {
    this.additions.addCleanup(cleanup);
    this.audit.noteEffect(`registers the cleanup ${JSON.stringify(cleanup.name)}`, () => new Error());
  }

  publish(name: string, text: string): void {
    if (!this.#isLateLoser()) this.additions.publish(name, text);
  }

  /** Requests a restart with the payload that `serialize` returns. The first call determines it. */
  restart(serialize: () => string): Promise<never> {
    try {
      this.attemptWithinLimits(undefined, () => {
        const payload = serialize();
        if (this.#success) return;
        this.#success = { payload };
        this.#unwinding = new Unwinding(this.branches);
      });
    } catch (exceeded) {
      return this.branches.internal(() => Promise.reject(exceeded as Error));
    }
    if (this.#unwinding && !this.#end) return this.#unwinding.promise;
    return this.branches.internal(() => new Promise<never>(() => undefined));
  }

  /** Resolves to the JSON text of a value. A new value and a recorded one resolve at the same point of the replay. */
  value(name: string, compute: () => Promise<string>): Promise<string> {
    return new Promise((resolve, reject) =>
      this.attempt(() => {
        const exceeded = this.#limits.repeat(name);
        const place = !exceeded && this.claim(name, "value") ? new Error() : undefined;
        if (place && this.#withhold(name)) return;
        this.#requestedValues.push({ name, place, exceeded, compute, resolve, reject });
      }),
    );
  }

  /** Resolves when the outcomes of the steps have been delivered. */
  wait(wait: Wait): Promise<void> {
    return new Promise((resolve) => this.attempt(() => this.#waits.add(wait, resolve)));
  }

  /** Returns the JSON result of a delivered step, or throws its error. */
  result(name: string): unknown {
    const step = this.timeline.step(name) as StepRecord;
    const { id, state, result, unavailable } = step;
    if (state !== "succeeded") throw this.#failures.create(step, this.timeline.topicOf(name));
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
      currentAttempt.run(scope, () => this.branches.enter(() => void this.#run(call)));
      do {
        await new Promise((resolve) => nextTick(resolve));
        this.branches.watch(onSettled);
        // The promises that have already settled report that now.
        await Promise.resolve();
      } while (!this.#end && ((await this.#deliverValue()) || this.#resume()));
    } finally {
      stopObserving();
      nextTick(() => (isOver = true));
    }
  }

  async #run(call: () => unknown): Promise<void> {
    try {
      const result = await call();
      if (!this.#unwinding?.isRejected) this.attempt(() => (this.#success ??= { result }));
    } catch (error) {
      if (!isRestart(error)) {
        this.attempt(() => {
          this.#hasThrown = true;
          this.abort(error);
        });
      }
    }
    this.#hasExited = true;
  }

  /** Decides a race, or else delivers outcomes. Returns false if the function cannot continue, or has succeeded. */
  #resume(): boolean {
    if (this.#combinators.decideNext((race, arrival) => this.#waits.awaitsEventBefore(race, arrival)))
      return true;
    if (this.#unwinding?.hasReaction) this.abort(new Error(AWAITED_RESTART));
    if (this.#success) {
      const missing = [...this.required].filter(
        (name) => !this.timeline.isDelivered(name) && !this.#withheld.has(name),
      );
      const unwinding = this.#unwindingCode();
      this.#waits.setFinal(missing, this.#unwinding && unwinding);
      if (missing.length === 0 && unwinding.length === 0) {
        if (this.#unwinds && this.#unwinding?.isRejected === false) {
          this.#unwinding.reject();
          return true;
        }
        this.#end ??= this.#success;
      }
    }
    return !this.#end && this.#waits.deliver();
  }

  async #deliverValue(): Promise<boolean> {
    const value = this.#requestedValues.shift();
    if (!value) return false;
    const { values } = this.additions;
    if (!value.exceeded && !values.has(value.name)) {
      try {
        value.exceeded = await this.#record(value);
      } catch (error) {
        this.abort(error);
      }
      this.#interrupt = undefined;
    }
    if (this.#end) return true;
    if (value.exceeded) value.reject(value.exceeded);
    else value.resolve(values.get(value.name) as string);
    return true;
  }

  /** Computes and records a new value. Returns the error of an exceeded limit that the function can catch. */
  async #record(value: Value): Promise<LimitExceeded | undefined> {
    // The effects of a value's function do not wait for the decision.
    this.audit.noteEffect(`computes the value ${JSON.stringify(value.name)}`, () => value.place);
    this.audit.checkPath();
    if (this.isCheck) throw new CheckComplete();
    try {
      this.additions.addValue(value.name, await this.#compute(value));
      return undefined;
    } catch (error) {
      return this.#reject(error, value.name);
    }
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

  /** Returns the catchable error for a request that has exceeded a limit, and frees its name. Throws any other error. */
  #reject(error: unknown, name: string | undefined): LimitExceeded {
    const exceeded = this.#limits.convert(error, name);
    if (!exceeded) throw error;
    if (name !== undefined) this.#claimed.delete(name);
    return exceeded;
  }

  /** Returns true if the function has returned, and the running code belongs to the loser of a race. */
  #isLateLoser(): boolean {
    if (!this.#success || this.#unwindingCode().length > 0) return false;
    return this.branches.current().isLoser;
  }

  /** Returns the code that must end before the restart is decided. */
  #unwindingCode(): Branch[] {
    return this.#unwinds && this.#unwinding ? this.#unwinding.activeCode() : [];
  }

  /** Withholds a new step or value that the loser of a race requests after the function has returned. Returns true in that case. */
  #withhold(name: string): boolean {
    if (!this.#isLateLoser()) return false;
    this.#withheld.add(name);
    this.audit.reportWithheld(name);
    return true;
  }

  /** Treats the unhandled error of a branch like an error of the function, if the app is strict. */
  #checkBranches(): void {
    const hasFailed = this.#end !== undefined && "error" in this.#end;
    if (hasFailed && !this.#hasThrown) return;
    const succeeds = this.#end !== undefined && !hasFailed;
    for (const error of this.branches.unhandledErrors()) {
      // The function can still await a branch that has failed without a bug.
      const isExpected = error instanceof Fail || error instanceof LimitExceeded;
      if (this.#failures.has(error) || (isExpected && !succeeds)) continue;
      try {
        this.audit.reportUnhandled(error);
      } catch {
        this.#end = { error };
        this.#hasThrown = true;
        return;
      }
    }
  }

  /** Returns the wait, the outcome or the restart of the decision. Throws the error that suspends the workflow. */
  #conclude(
    end: Success | { error: unknown } | undefined,
    encode: (result: unknown) => string | undefined,
  ): Partial<Decision> {
    if (!end) {
      const wait = this.#waits.condition(this.#withheld, this.#combinators.isRaceDelayed);
      if (!wait) throw new Error(`the workflow ${this.#kind} ${FOREIGN}`);
      if (this.isCheck) this.audit.noteEffect("waits", () => undefined);
      this.audit.checkPath();
      return { wait };
    }
    if ("error" in end) {
      const outcome = this.#failures.outcomeOf(end.error);
      this.audit.noteEffect("fails", () => end.error);
      if (this.#hasThrown) this.audit.checkPath();
      return { steps: [], outcome: { ...outcome, unhandled: this.#unhandledSteps() } };
    }
    this.audit.noteEffect("payload" in end ? "restarts" : "returns", () => undefined);
    this.audit.checkPath();
    const handlers = this.#waits.ofHandlers();
    this.audit.checkMessages(this.#readersOfMessages(), handlers, "payload" in end);
    this.audit.checkHandlers(handlers, "payload" in end);
    this.#reportIgnoredFailures();
    if (this.#unwinding) this.#reportAbandonedWork(this.#unwinding);
    if ("payload" in end) return { steps: [], restart: { ...end, read_signals: this.#readSignals() } };
    try {
      return { steps: [], outcome: { result: encode(end.result) ?? "null" } };
    } catch (error) {
      return { steps: [], outcome: { error: describeError(error) } };
    }
  }

  /** Returns the failed steps after whose errors the function has requested nothing, except for the losers of races. */
  #unhandledSteps(): string[] {
    const isUnhandled = (name: string): boolean => {
      const readers = this.#waits.readersOf(name);
      if (readers.length === 0) return this.required.has(name);
      const isHandled = readers.some((reader) => reader.requestsBeforeHandling() < this.branches.requests);
      return !isHandled && readers.some((reader) => !reader.isLoser);
    };
    return this.timeline.finished.flatMap(({ name, state }) =>
      state !== "succeeded" && isUnhandled(name) ? name : [],
    );
  }

  /** Returns the signals that code has received, other than as the loser of a race that has started no task since. */
  #readSignals(): string[] {
    const isRead = (name: string): boolean =>
      this.#waits
        .readersOf(name)
        .some((reader) => reader.subscriptions.length > 0 && (!reader.isLoser || reader.hasCausedTask()));
    return this.timeline.finished.flatMap(({ name, kind, state }) =>
      kind === "signal" && state !== "timed_out" && isRead(name) ? name : [],
    );
  }

  /** Returns the promises that have received each message, by the name of its step. */
  #readersOfMessages(): Map<string, readonly Branch[]> {
    const received = this.timeline.finished.filter(({ name }) => this.timeline.hasMessage(name));
    return new Map(received.map(({ name }) => [name, this.#waits.readersOf(name)]));
  }

  /** Warns about the tasks that a restart cancels, and about the `finally` blocks that it may skip. */
  #reportAbandonedWork(unwinding: Unwinding): void {
    this.audit.reportCancelled(
      [...this.#tasks].filter((name) => !this.timeline.step(name)?.state && !this.#withheld.has(name)),
    );
    if (this.#hasExited) return;
    if (this.#unwinds) this.audit.reportNotUnwound("return the restart from the workflow function");
    else if (unwinding.isAwaited || unwinding.activeCode().length > 0)
      this.audit.reportNotUnwound('write `return flow.restart(...)`, and use the edition "0.6"');
  }

  #reportIgnoredFailures(): void {
    const ignored = this.#failures.ignoredSteps(this.required, this.branches.unhandledErrors());
    for (const { name, state } of this.timeline.finished)
      if (state !== "succeeded" && ignored.has(name)) this.audit.reportIgnored(name);
  }
}
