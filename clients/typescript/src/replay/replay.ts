// Replays a workflow function against its history, and derives one decision.
//
// Outcomes are delivered one at a time, in the order in which the steps finished, and only when the function has nothing left to do.
// Concurrent branches therefore behave alike in every replay. The event loop does not turn in the meantime, so a timer or a request
// never completes. Once the decision is final, the promises of the flow stay pending, and no `finally` block runs.
//
// A function that waits can be parked. The next decision extends its history, and continues the same loop.
// A replay knows the whole history in advance, however, and a parked function does not. If that knowledge
// could have changed the course of the function, it is not resumed.

import type { RunningReplay } from "../context.js";
import type { Defaults } from "../edition.js";
import { describeError, type LimitExceeded } from "../errors.js";
import { TooLarge } from "../json.js";
import { type Cleanup, type Decision, DEPLOYMENTS_LEVEL, type History, type NewStep } from "../protocol.js";
import type { Storage } from "../storage.js";
import { Additions } from "./additions.js";
import { Audit } from "./audit.js";
import type { Branch } from "./branch.js";
import { Branches } from "./branches.js";
import { Combinators, interceptCombinators } from "./combinators.js";
import { Deferral, type EncodedArguments } from "./deferral.js";
import { differs } from "./digest.js";
import { Downloads } from "./downloads.js";
import { auditSuccess, failedOutcome, findBranchError, readSignals, reportSkippedBlocks } from "./ending.js";
import { Failures } from "./failures.js";
import { Limits } from "./limits.js";
import { Names } from "./names.js";
import { interceptConsole, Lines, warnOnce } from "./output.js";
import { AWAITED_RESTART, isRestart, Unwinding } from "./restart.js";
import { Scope } from "./scope.js";
import { Sizes } from "./sizes.js";
import { Timeline } from "./timeline.js";
import { FOREIGN, type Value, Values } from "./values.js";
import { type Wait, Waits } from "./waits.js";

/** The value that marks a workflow whose native races go by arrival. Release 0.4 has decided them by the order of settlement. */
const RACES_BY_ARRIVAL = "taskd:races";

/** The depth of the SDK's calls below a method of `Flow`. */
const OWN_FRAMES_MAX = 12;

/** The fake timers of test runners replace the method later. */
const nextTick = process.nextTick.bind(process);

/** The result of the function, or the payload of the workflow's successor. */
type Success = { result: unknown } | { payload: string };

interface Options {
  /** True for `taskd-worker check`. The replay is then strict, and calls no hook or function of a value. */
  readonly isCheck: boolean;
  readonly mayPark: boolean;
  /** A replay of the same decision whose result is void. */
  readonly abandoned: Replay | undefined;
}

/** Ends a check that has reached all recorded steps and needs a new value. */
export class CheckComplete extends Error {}

/** One call of a workflow function. It makes one decision, and another each time that it is resumed. */
export class Replay implements RunningReplay {
  readonly id: string;
  readonly version: number;
  readonly isCheck: boolean;
  readonly timeline: Timeline;
  readonly additions = new Additions();
  readonly audit: Audit;
  readonly branches = new Branches();
  readonly waits: Waits;
  readonly failures = new Failures();
  readonly deferral: Deferral;
  readonly downloads: Downloads;
  readonly sizes: Sizes;
  /** The started tasks that are not part of a race. A success waits for them. */
  readonly required = new Set<string>();
  readonly #kind: string;
  readonly #defaults: Defaults;
  readonly #isRevisited: boolean;
  readonly #scope = new Scope(this);
  readonly #names = new Names();
  /** The requested tasks and children, including the members of races. */
  readonly #tasks = new Set<string>();
  readonly #combinators: Combinators;
  readonly #limits: Limits;
  readonly #values: Values;
  #lines: Lines;
  /** The steps that were requested too late to start. Their promises stay pending. */
  readonly #withheld = new Set<string>();
  /** The number of finished steps from which the function is replayed again, which reveals non-determinism. */
  readonly #replayAt: number;
  /** False once the function may differ from a replay of a longer history. */
  #isResumable: boolean;
  #hasStarted = false;
  /** True between decisions, when only foreign work can run code of the function. */
  #isIdle = false;
  /** Set when the function has returned or restarted. Branches that it has not awaited can still be running. */
  #success: Success | undefined;
  /** Set when the function has restarted. */
  #unwinding: Unwinding | undefined;
  /** True when the promise of the function has settled. */
  #hasExited = false;
  /** Set as soon as the workflow has an outcome or the function has made a mistake, and between decisions. */
  #end: Success | { error: unknown } | undefined;
  /** True if the function has thrown the error in `#end`. An exceeded limit or a lost result can end the replay anywhere. */
  #hasThrown = false;

  constructor(kind: string, history: History, latest: number, defaults: Defaults, options: Options) {
    const { isCheck, mayPark, abandoned } = options;
    const { additions } = this;
    this.id = history.run;
    this.version = history.version ?? latest;
    this.isCheck = isCheck;
    this.#kind = kind;
    this.#defaults = defaults;
    this.#isRevisited = history.isRevisited ?? false;
    this.#isResumable = mayPark;
    this.audit = new Audit(kind, history.run, defaults.strictReplay || isCheck);
    this.timeline = new Timeline(history);
    this.waits = new Waits(this.timeline);
    this.deferral = new Deferral(additions, !isCheck && !abandoned, (error) => this.abort(error));
    this.downloads = new Downloads((error) => this.abort(error), abandoned?.downloads);
    this.sizes = new Sizes(additions, this.timeline, abandoned?.sizes);
    this.#limits = new Limits(additions, defaults.strictReplay);
    this.#lines = new Lines(abandoned && abandoned.#lines);
    this.#values = new Values(
      {
        additions,
        permit: (value) => this.#permit(value),
        reject: (error, name) => this.#reject(error, name),
        abort: (error) => this.abort(error),
        hasEnded: () => this.#end !== undefined,
      },
      abandoned && abandoned.#values,
    );
    this.#replayAt = 2 * Math.max(this.timeline.finished.length, 1);
    this.#learn(history);
    if (this.#names.isEmpty && this.timeline.isUpgraded) additions.addInternalValue(RACES_BY_ARRIVAL, "true");
    this.#combinators = new Combinators(this.branches, additions.values.has(RACES_BY_ARRIVAL));
  }

  /** True if the function waits, and may be parked. */
  get isResumable(): boolean {
    return this.#isResumable && !this.waits.hasProvisionalDelay;
  }

  /** True if the decision is void, and needs another replay. */
  get isAbandoned(): boolean {
    return this.deferral.isAbandoned || this.downloads.isAbandoned;
  }

  /** Adds the changes to the history of a parked function. Returns false if the function must be discarded. */
  extend(changes: History): boolean {
    const { timeline } = this;
    if (!this.isResumable || changes.version !== this.version || !timeline.isContinuedBy(changes))
      return false;
    timeline.extend(changes);
    this.#learn(changes);
    const isStored = this.additions.areStored(changes, (name) => this.#names.isStored(name));
    if (!isStored || timeline.finished.length >= this.#replayAt || !this.waits.revise()) return false;
    this.#lines = new Lines();
    this.#values.beginDecision();
    this.#end = undefined;
    this.#isIdle = false;
    return true;
  }

  /**
   * Calls or resumes the function, and returns the decision. Rejects with the error of a bug in the function,
   * and if the replay is abandoned.
   */
  async decide(
    call: () => unknown,
    encode: (result: unknown) => string,
    storage?: Storage,
  ): Promise<Decision> {
    interceptCombinators();
    if (this.#defaults.strictReplay) interceptConsole();
    this.downloads.storage = storage;
    await this.#drive(call);
    this.downloads.storage = undefined;
    if (this.isAbandoned) throw new Error("the replay was abandoned");
    this.#checkBranches();
    const end = this.#end;
    if (end ?? this.#success) this.#isResumable = false;
    // A timer can still resume the function.
    this.#end = { result: undefined };
    try {
      const { finished, level } = this.timeline;
      const conclusion = this.#conclude(end, encode);
      this.deferral.record();
      const decision = {
        version: this.version,
        seen: finished.length,
        ...this.additions.take(),
        ...conclusion,
      };
      if (this.#defaults.discardArguments && level >= DEPLOYMENTS_LEVEL && decision.steps.length > 0)
        decision.discard_arguments = true;
      return decision;
    } catch (error) {
      if (this.timeline.isRepeating) this.#lines.release();
      throw error;
    }
  }

  /** Runs a part of a flow method, unless the decision is final. The function cannot mistake its errors for those of a step. */
  attempt<T>(operation: () => T): T | undefined {
    this.#interrupt();
    if (this.#isIdle) this.#isResumable = false;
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
    this.#isResumable = false;
  }

  checkDirectCall(kind: string): void {
    try {
      this.audit.reportDirectCall(kind);
    } catch (error) {
      this.abort(error);
      throw error;
    }
  }

  encodeArguments(encode: () => string, subject: string): EncodedArguments {
    const args = this.deferral.encode(encode, this.timeline.isRepeating);
    if (typeof args === "string") this.sizes.checkArguments(args, subject);
    return args;
  }

  rejectStep(error: unknown): unknown {
    this.deferral.noteFailure();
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
    return this.#defaults.strictReplay && this.#lines.withhold(write, this.timeline.isRepeating);
  }

  /** Reserves a name, and returns true if the history does not have it. */
  claim(name: string, kind: string): boolean {
    this.audit.reach(name);
    this.branches.requests++;
    return this.#names.claim(name, kind);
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
        this.#values.request({ name, place, exceeded, compute, resolve, reject });
      }),
    );
  }

  /** Resolves when the outcomes of the steps have been delivered. */
  wait(wait: Wait): Promise<void> {
    return new Promise((resolve) => this.attempt(() => this.waits.add(wait, resolve)));
  }

  /** Adds the names and the values of a history, or of the changes to it. */
  #learn(history: History): void {
    const unreached = this.#names.record(history);
    const { stepCount } = this.#names;
    this.audit.expect(history.forced ? [] : unreached);
    this.additions.extend(history, stepCount);
    this.#limits.extend();
    this.sizes.learn(this.#kind, history, stepCount);
  }

  async #drive(call: () => unknown): Promise<void> {
    this.#scope.join();
    const stopObserving = this.branches.observe(() => this.#scope.isCurrent);
    this.deferral.isDeciding = true;
    try {
      // A tick runs after the microtasks only if a microtask has requested it.
      await Promise.resolve();
      if (!this.#hasStarted)
        this.#scope.run(() => this.branches.enter(() => void this.#run(call)), this.#isResumable);
      this.#hasStarted = true;
      do {
        await new Promise((resolve) => nextTick(resolve));
        this.branches.watch(this.#onSettled);
        // The promises that have already settled report that now.
        await Promise.resolve();
      } while (!this.#end && ((await this.#deliverNext()) || this.#advance()));
    } finally {
      stopObserving();
      this.deferral.isDeciding = false;
      nextTick(() => (this.#isIdle = this.#end !== undefined));
    }
  }

  /** Completes the oldest read of a large result, or else the oldest request for a value. */
  #deliverNext(): Promise<boolean> {
    return this.downloads.hasNext ? this.downloads.deliverNext() : this.#values.deliverNext();
  }

  #interrupt(): void {
    this.downloads.interrupt();
    this.#values.interrupt();
  }

  /** Only foreign work can settle a promise during a download or a value's function, or between decisions. */
  readonly #onSettled = (): void => {
    if (!this.#isIdle) return this.#interrupt();
    this.#isResumable = false;
    warnOnce(`the workflow ${this.#kind} ${FOREIGN}`);
  };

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
  #advance(): boolean {
    if (this.#combinators.decideNext((race, arrival) => this.waits.awaitsEventBefore(race, arrival))) {
      // With a longer history, a replay delivers further outcomes before it decides this race.
      if (this.waits.isExhausted) this.#isResumable = false;
      return true;
    }
    if (this.#unwinding?.hasReaction) this.abort(new Error(AWAITED_RESTART));
    if (this.#success) {
      const missing = [...this.required].filter(
        (name) => !this.timeline.isDelivered(name) && !this.#withheld.has(name),
      );
      const unwinding = this.#unwindingCode();
      this.waits.setFinal(missing, this.#unwinding && unwinding);
      if (missing.length === 0 && unwinding.length === 0) {
        if (this.#defaults.unwindOnRestart && this.#unwinding?.isRejected === false) {
          this.#unwinding.reject();
          return true;
        }
        this.#end ??= this.#success;
      }
    }
    return !this.#end && this.waits.deliver();
  }

  /** Throws if the function of a new value must not be called. */
  #permit({ name, place }: Value): void {
    // The effects of a value's function do not wait for the decision.
    this.audit.noteEffect(`computes the value ${JSON.stringify(name)}`, () => place);
    this.audit.checkPath();
    if (this.isCheck) throw new CheckComplete();
    this.deferral.checkUnused();
  }

  /** Returns the catchable error for a request that has exceeded a limit, and frees its name. Throws any other error. */
  #reject(error: unknown, name: string | undefined): LimitExceeded {
    const exceeded = this.#limits.convert(error, name);
    if (!exceeded) throw error;
    if (name !== undefined) this.#names.release(name);
    // A replay repeats the error without making the request.
    this.#isResumable = false;
    return exceeded;
  }

  /** Returns true if the function has returned, and the running code belongs to the loser of a race. */
  #isLateLoser(): boolean {
    if (!this.#success || this.#unwindingCode().length > 0) return false;
    return this.branches.current().isLoser;
  }

  /** Returns the code that must end before the restart is decided. */
  #unwindingCode(): Branch[] {
    return this.#defaults.unwindOnRestart && this.#unwinding ? this.#unwinding.activeCode() : [];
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
    const end = findBranchError(this, this.#end !== undefined && !hasFailed);
    if (!end) return;
    this.#end = end;
    this.#hasThrown = true;
  }

  /** Returns the wait, the outcome or the restart of the decision. Throws the error that suspends the workflow. */
  #conclude(
    end: Success | { error: unknown } | undefined,
    encode: (result: unknown) => string,
  ): Partial<Decision> {
    if (!end) {
      const wait = this.waits.condition(this.#withheld, this.#combinators.isRaceDelayed);
      if (!wait) throw new Error(`the workflow ${this.#kind} ${FOREIGN}`);
      if (this.isCheck) this.audit.noteEffect("waits", () => undefined);
      this.audit.checkPath();
      return { wait };
    }
    if ("error" in end) return { steps: [], outcome: failedOutcome(this, end.error, this.#hasThrown) };
    auditSuccess(this, "payload" in end);
    if (this.#unwinding) this.#reportAbandonedWork(this.#unwinding);
    if ("payload" in end) return { steps: [], restart: { ...end, read_signals: readSignals(this) } };
    try {
      return { steps: [], outcome: { result: encode(end.result) } };
    } catch (error) {
      if (!(error instanceof TooLarge)) throw error;
      return { steps: [], outcome: { error: describeError(error) } };
    }
  }

  /** Warns about the tasks that a restart cancels, and about the `finally` blocks that it may skip. */
  #reportAbandonedWork(unwinding: Unwinding): void {
    this.audit.reportCancelled(
      [...this.#tasks].filter((name) => !this.timeline.step(name)?.state && !this.#withheld.has(name)),
    );
    if (!this.#hasExited) reportSkippedBlocks(this, unwinding, this.#defaults.unwindOnRestart);
  }
}
