// The workflow engine of test mode. Its sleeps and timeouts use a simulated clock.

import { RequestError } from "../errors.js";
import { randomId } from "../id.js";
import type { Message } from "../message.js";
import {
  type Cleanup,
  type Decision,
  type History,
  HISTORY_BYTES_MAX,
  type NewStep,
  type RemoteError,
  type Submission,
  type TaskDocument,
} from "../protocol.js";
import { publishedProblem } from "../replay/additions.js";
import { Inbox, type Unread } from "./inbox.js";
import { Journal } from "./journal.js";
import { milliseconds } from "../time.js";

/** The cluster's limit for the number of a workflow's ancestors. */
const DEPTH_MAX = 8;
/**
 * The room that a cluster with storage adds to a full history, for references, errors, values and messages.
 */
const HISTORY_RESERVE_BYTES = 1024 * 1024;

/**
 * The final state of a task, a gate or a workflow.
 *
 * @internal
 */
export interface Final {
  state: string;
  result?: string | undefined;
  error?: RemoteError | undefined;
  decision?: Decision | undefined;
  permanent?: boolean | undefined;
  /** The failed cleanups of a workflow and of its descendants. */
  cleanupErrors?: readonly RemoteError[];
}

/**
 * The name of a task in its workflow, and whether it is a cleanup.
 *
 * @internal
 */
export interface Role {
  step: string;
  undoes?: string;
}

/**
 * The services of test mode.
 *
 * @internal
 */
export interface Host {
  /** Submits a step, a child or a cleanup. Returns a function that cancels it. */
  submitStep(task: Submission, role: Role, onFinished: (final: Final) => void): () => void;
  /** Submits a decision, which has the workflow's inputs unless it has restarted. Returns a function that cancels it. */
  submitDecision(
    task: Submission,
    history: History,
    hasInputs: boolean,
    onFinished: (final: Final) => void,
  ): () => void;
  /** Returns the simulated time. */
  nowMs(): number;
  setTimer(delayMs: number, callback: () => void): void;
  /** Passes messages to the next workflow with the unique key. The oldest one starts it if none waits. */
  forward(messages: readonly Unread[]): void;
  conclude(final: Final): void;
}

/**
 * A workflow. It runs one decision at a time until it has an outcome or restarts, and then its cleanups.
 *
 * @internal
 */
export class Run {
  isStarted = false;
  readonly inbox = new Inbox();
  readonly published = new Map<string, string>();
  /** The error of the decision that has suspended the workflow. */
  #bug: RemoteError | undefined;
  readonly #task: Submission;
  readonly #ancestors: readonly Submission[];
  readonly #host: Host;
  #journal: Journal;
  /** The payload of the latest restart. */
  #payload: string | undefined;
  /** Functions that cancel the unfinished decision and steps. */
  readonly #cancellers = new Set<() => void>();
  /** Unset until the workflow starts, and while a decision is unfinished. */
  #wait: Decision["wait"];
  #outcome: Final | undefined;
  /** The restart that follows the cleanups, unless one of them fails. */
  #restart: Decision["restart"];
  /** The remaining cleanups of the predecessor, from a restart until the next decision is stored. */
  #inheritedCleanups: Cleanup[] | undefined;
  readonly #cleanupErrors: RemoteError[] = [];
  #isConcluded = false;

  constructor(task: Submission, ancestors: readonly Submission[], host: Host) {
    this.#ancestors = ancestors;
    this.#task = task;
    this.#host = host;
    this.#journal = this.#newJournal();
  }

  /** False once the workflow has an outcome other than a restart. */
  get acceptsMessages(): boolean {
    return !this.#outcome || this.#restart !== undefined;
  }

  /** Returns the reason why the workflow does not finish. */
  describe(): string {
    const subject = `the workflow ${this.#task.kind}`;
    if (this.#bug) return `${subject} is suspended, because ${this.#bug.traceback ?? this.#bug.message}`;
    const names = [...this.#journal.unfinished.keys()].join(", ");
    return `${subject} waits for ${names}: send signals and messages before waiting`;
  }

  start(): void {
    this.isStarted = true;
    this.#journal = this.#newJournal();
    if (this.#task.run_timeout) {
      this.#host.setTimer(milliseconds(this.#task.run_timeout, "timeout"), () => {
        // A timeout must not hide a bug.
        if (!this.#bug)
          this.stop({ state: "timed_out", error: { message: "the workflow exceeded its timeout" } });
      });
    }
    this.#decide();
  }

  signal(name: string, text: string): void {
    if (this.inbox.hasSignal(name, text)) return;
    if (this.#isConcluded)
      throw new RequestError(`the workflow ${this.#task.id} accepts no more signals`, 409);
    if (this.#journal.finished.get(name)?.kind === "signal" && !this.#restart)
      throw new RequestError(`the wait for the signal ${name} has timed out`, 409);
    this.inbox.addSignal(name, text);
    if (this.#outcome) return;
    this.#journal.deliverSignal(name);
    this.#resume();
  }

  /** True if the workflow has read the message with `key`, or has it and was not cancelled. */
  isRepetition(key: string): boolean {
    return this.#outcome?.state === "cancelled" ? this.inbox.hasRead(key) : this.inbox.hasKey(key);
  }

  /** Ends a workflow whose stub has run in place of its decisions. */
  concludeStub(outcome: Final): void {
    this.#outcome = outcome;
    this.#close(outcome);
  }

  /** `task` is set for `sendOrStart`. */
  send(message: Message, task?: TaskDocument): void {
    const { topic, key } = message;
    if (this.inbox.hasKey(key)) return;
    if (!this.acceptsMessages)
      throw new RequestError(`the workflow ${this.#task.id} accepts no more messages`, 409);
    // A message that the workflow waits for is read immediately.
    if (!this.#wait || !this.#journal.receivers(this.#wait).has(topic)) this.inbox.requireRoom();
    this.inbox.addMessage(message, task);
    this.#resume();
  }

  /** Sets the outcome, unless there is one, and cancels the unfinished steps. The outcome replaces a restart. */
  stop(outcome: Final): void {
    if (!this.#outcome) return this.#end(outcome);
    if (this.#restart) this.#outcome = outcome;
    this.#restart = undefined;
  }

  /** Returns an empty history that starts at the current time. */
  #newJournal(): Journal {
    return new Journal(this.inbox, () => this.#host.nowMs());
  }

  #end(outcome: Final): void {
    this.#outcome = outcome;
    this.#bug = this.#wait = undefined;
    if (this.#cancellers.size === 0) this.#cleanUp(outcome);
    else for (const cancel of [...this.#cancellers]) cancel();
  }

  /** Starts the next decision if the last one has what it waits for. */
  #resume(): void {
    if (!this.#wait) return;
    const isReady = this.#journal.satisfy(this.#wait);
    if (this.#journal.bytes > HISTORY_BYTES_MAX + HISTORY_RESERVE_BYTES) {
      const message = "the workflow exceeds the limit of 2 MiB of history: use flow.restart() or children";
      this.stop({ state: "failed", error: { message } });
    } else if (isReady) {
      this.#decide();
    }
  }

  #decide(): void {
    this.#wait = undefined;
    const { id, kind, priority } = this.#task;
    const task = {
      id: randomId(),
      kind,
      worker: true,
      payload: this.#payload ?? this.#task.payload,
      priority,
    } as const;
    this.#track(
      (onFinished) =>
        this.#host.submitDecision(task, this.#journal.history(id), this.#payload === undefined, onFinished),
      (final) => this.#apply(final),
    );
  }

  #apply({ decision, permanent, error }: Final): void {
    if (!decision) {
      if (permanent) this.stop({ state: "failed", error });
      else this.#bug = error;
      return;
    }
    const problem = this.#problemOf(decision);
    if (problem) {
      this.#bug = { message: problem };
      return;
    }
    const { steps, published = {}, wait, outcome, restart } = decision;
    if (outcome && this.#journal.withdrawTimeout()) return this.#decide();
    this.#journal.register(decision);
    this.#inheritedCleanups = undefined;
    for (const [name, text] of Object.entries(published)) this.published.set(name, text);
    for (const step of steps) this.#startStep(step);
    this.#wait = wait;
    this.#restart = restart;
    if (wait) this.#resume();
    else this.#end({ ...outcome, state: outcome && "error" in outcome ? "failed" : "succeeded" });
  }

  /** Returns the reason why the cluster would reject a decision. */
  #problemOf({ steps, published = {} }: Decision): string | undefined {
    const heldKeys = [...this.#ancestors, this.#task].flatMap(keysOf);
    const held = steps.flatMap(({ task }) => keysOf(task)).find((key) => heldKeys.includes(key));
    if (held !== undefined)
      return `a step would wait forever for the lock or limit ${held}, which its workflow holds`;
    if (this.#ancestors.length >= DEPTH_MAX && steps.some(({ task }) => task?.workflow))
      return `child workflows are nested too deeply (maximum ${DEPTH_MAX} levels)`;
    // A replay does not know the values that were published before a restart.
    const texts = new Map([...this.published, ...Object.entries(published)]).values();
    return publishedProblem(Array.from(texts, (text) => Buffer.byteLength(text)));
  }

  #startStep(step: NewStep): void {
    const { name, task, sleep_ms, timeout_ms, until_ms } = step;
    const record = this.#journal.add(step);
    const isSleep = record.kind === "sleep";
    const delayMs = until_ms ? Math.max(until_ms - this.#host.nowMs(), 0) : (sleep_ms ?? timeout_ms);
    const finish = (final: Final): void => {
      // A timer outlasts a restart and a withdrawn timeout, after which another step can have the name.
      if (this.#outcome || this.#journal.unfinished.get(name) !== record) return;
      if (task || isSleep) this.#journal.finish(name, final);
      else this.#journal.timeOut(name);
      this.#resume();
    };
    if (task) this.#track((onFinished) => this.#submitStep({ step: name }, task, onFinished), finish);
    else if (delayMs !== undefined)
      this.#host.setTimer(delayMs, () => finish({ state: isSleep ? "succeeded" : "timed_out" }));
  }

  #cleanUp(outcome: Final): void {
    const cleanups = this.#inheritedCleanups ?? this.#journal.cleanups;
    const index = cleanups.findLastIndex(({ on }) => on === "always" || outcome.state !== "succeeded");
    const [cleanup] = index < 0 ? [] : cleanups.splice(index, 1);
    if (cleanup) {
      const { name, task } = cleanup;
      this.#submitStep({ step: name, undoes: name }, task, ({ state, error }) => {
        const message = `cleanup ${name} failed: ${error?.message ?? state}`;
        if (state !== "succeeded") this.#cleanupErrors.push({ ...error, message });
        this.#cleanUp(this.#outcome as Final);
      });
    } else if (this.#restart && this.#cleanupErrors.length === 0) {
      this.#beginSuccessor(this.#restart);
    } else {
      this.#conclude(outcome);
    }
  }

  #beginSuccessor({ payload, read_signals: readSignals }: NonNullable<Decision["restart"]>): void {
    for (const name of readSignals) this.inbox.signals.delete(name);
    this.#payload = payload;
    this.#inheritedCleanups = this.#journal.cleanups;
    this.#journal = this.#newJournal();
    this.#outcome = this.#restart = undefined;
    this.#decide();
  }

  #close(outcome: Final): void {
    this.#isConcluded = true;
    if (outcome.state !== "cancelled") this.#host.forward(this.inbox.takeForwarded());
  }

  #conclude(outcome: Final): void {
    const final = afterCleanups(outcome, this.#cleanupErrors);
    if (this.#restart && final.error) final.error.message += "; the workflow did not restart";
    this.#close(outcome);
    this.#restart = undefined;
    const { id, kind } = this.#task;
    const { unreadCount } = this.inbox;
    if (final.state === "succeeded" && unreadCount > 0)
      process.emitWarning(`workflow ${kind} ${id} succeeded with ${unreadCount} unread messages`);
    this.#host.conclude({ ...final, cleanupErrors: this.#cleanupErrors });
  }

  #submitStep(role: Role, task: TaskDocument, onFinished: (final: Final) => void): () => void {
    return this.#host.submitStep({ ...task, id: randomId() }, role, (final) => {
      for (const error of final.cleanupErrors ?? [])
        this.#cleanupErrors.push({ ...error, message: `child ${role.step}: ${error.message}` });
      onFinished(final);
    });
  }

  /** Submits a decision or a step. If the workflow ends first, the cleanups wait for its cancellation instead of calling `then`. */
  #track(submit: (onFinished: (final: Final) => void) => () => void, then: (final: Final) => void): void {
    const cancel = submit((final) => {
      this.#cancellers.delete(cancel);
      if (!this.#outcome) then(final);
      else if (this.#cancellers.size === 0) this.#cleanUp(this.#outcome);
    });
    this.#cancellers.add(cancel);
  }
}

/** Returns the final outcome, whose message names the failed cleanups before the workflow's own error. */
function afterCleanups(outcome: Final, errors: readonly RemoteError[]): Final {
  if (errors.length === 0) return outcome;
  const { state, error } = outcome;
  const messages = errors.map(({ message }) => message);
  if (state === "cancelled") messages.push("the workflow had been cancelled");
  if (state === "succeeded" || state === "cancelled")
    return { state: "failed", error: { ...errors[0], message: messages.join("; ") } };
  return { state, error: { ...error, message: [...messages, error?.message].join("; ") } };
}

function keysOf(task: TaskDocument | undefined): string[] {
  return [...(task?.lock ?? []), ...Object.keys(task?.limit ?? {})];
}
