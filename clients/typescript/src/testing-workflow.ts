// The workflow engine of test mode. Its sleeps and timeouts use a simulated clock.

import { randomUUID } from "node:crypto";

import { RequestError } from "./errors.js";
import type {
  Cleanup,
  Decision,
  History,
  NewStep,
  RemoteError,
  StepRecord,
  Submission,
  TaskDocument,
} from "./protocol.js";
import { HISTORY_BYTES_MAX, STEPS_MAX } from "./replay.js";
import { milliseconds } from "./time.js";

// The cluster's charges for an entry of the history, and for an error.
const ITEM_BYTES = 100;
const ERROR_BYTES = 750;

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
}

/**
 * The services of test mode.
 *
 * @internal
 */
export interface Host {
  /** Submits a task, or a decision if there is a history. Returns a function that cancels it. */
  submit(
    task: Submission,
    name: string,
    history: History | undefined,
    onFinished: (final: Final) => void,
  ): () => void;
  setTimer(delayMs: number, callback: () => void): void;
  conclude(final: Final): void;
}

/**
 * A workflow. It runs one decision at a time until it has an outcome, and then its cleanups.
 *
 * @internal
 */
export class Run {
  isStarted = false;
  /** The error of the decision that has suspended the workflow. */
  #bug: RemoteError | undefined;
  readonly #task: Submission;
  readonly #host: Host;
  #version: number | undefined;
  #historyBytes = 0;
  readonly #values = new Map<string, string>();
  readonly #cleanups: Cleanup[] = [];
  readonly #signals = new Map<string, string>();
  readonly #finished = new Map<string, StepRecord>();
  readonly #unfinished = new Map<string, StepRecord>();
  /** Functions that cancel the unfinished decision, steps and cleanup. */
  readonly #cancellers = new Set<() => void>();
  #wait: Decision["wait"] = { all: [] };
  #outcome: Final | undefined;
  readonly #cleanupErrors: RemoteError[] = [];
  #isConcluded = false;

  constructor(task: Submission, host: Host) {
    this.#task = task;
    this.#host = host;
  }

  /** Returns the reason why the workflow does not finish. */
  describe(): string {
    const subject = `the workflow ${this.#task.kind}`;
    if (this.#bug) return `${subject} is suspended, because ${this.#bug.traceback ?? this.#bug.message}`;
    return `${subject} waits for ${[...this.#unfinished.keys()].join(", ")}: send signals before requesting the result`;
  }

  start(): void {
    this.isStarted = true;
    if (this.#task.run_timeout) {
      this.#host.setTimer(milliseconds(this.#task.run_timeout, "timeout"), () => {
        // A timeout must not hide a bug.
        if (!this.#bug)
          this.stop({ state: "timed_out", error: { message: "the workflow exceeded its timeout" } });
      });
    }
    this.#continue();
  }

  signal(name: string, text: string): void {
    if (this.#signals.get(name) === text) return;
    if (this.#signals.has(name))
      throw new RequestError(`the signal ${name} has already been sent with another value`, 409);
    if (this.#isConcluded || this.#signals.size >= STEPS_MAX)
      throw new RequestError(`the workflow ${this.#task.id} accepts no more signals`, 409);
    if (this.#finished.get(name)?.kind === "signal")
      throw new RequestError(`the wait for the signal ${name} has timed out`, 409);
    this.#signals.set(name, text);
    if (this.#unfinished.get(name)?.kind === "signal")
      this.#finishStep(name, { state: "succeeded", result: text });
  }

  /** Sets the outcome, unless there is one, and cancels the unfinished steps. */
  stop(outcome: Final): void {
    if (this.#outcome) return;
    this.#outcome = outcome;
    this.#bug = undefined;
    for (const cancel of [...this.#cancellers]) cancel();
    this.#continue();
  }

  #continue(): void {
    const wait = this.#wait;
    const isFinished = (name: string): boolean => this.#finished.has(name);
    if (this.#outcome) {
      if (this.#cancellers.size === 0) this.#cleanUp(this.#outcome);
    } else if (this.#historyBytes > HISTORY_BYTES_MAX) {
      const message = "the workflow exceeds the limit of 2 MiB of history: return references to large data";
      this.stop({ state: "failed", error: { message } });
    } else if (wait && ("all" in wait ? wait.all.every(isFinished) : wait.any.some(isFinished))) {
      this.#decide();
    }
  }

  #decide(): void {
    this.#wait = undefined;
    const { id, kind, payload, priority } = this.#task;
    this.#submit("", { kind, worker: true, payload, priority }, (final) => this.#apply(final), {
      run: id,
      version: this.#version,
      values: Object.fromEntries(this.#values),
      cleanups: this.#cleanups.map(({ name }) => name),
      steps: [...this.#finished.values(), ...this.#unfinished.values()],
    });
  }

  #apply({ decision, permanent, error }: Final): void {
    if (this.#outcome) return;
    if (!decision) {
      if (permanent) this.stop({ state: "failed", error });
      else this.#bug = error;
      return;
    }
    const { version, values, cleanups, steps, wait, outcome } = decision;
    const held = steps.flatMap(({ task }) => keysOf(task)).find((key) => keysOf(this.#task).includes(key));
    if (held !== undefined) {
      this.#bug = {
        message: `a step would wait forever for the lock or limit ${held}, which its workflow holds`,
      };
      return;
    }
    this.#version ??= version;
    for (const [name, text] of Object.entries(values)) {
      this.#values.set(name, text);
      this.#charge(name, text);
    }
    this.#cleanups.push(...cleanups);
    for (const { name, task } of cleanups) this.#charge(name, task.payload);
    for (const step of steps) this.#startStep(step);
    if (outcome) this.stop({ ...outcome, state: "error" in outcome ? "failed" : "succeeded" });
    this.#wait = wait;
  }

  #startStep({ name, task, signal, sleep_ms, timeout_ms }: NewStep): void {
    const kind = task?.kind ?? (signal ? "signal" : "sleep");
    this.#unfinished.set(name, { name, kind, id: newId() });
    this.#charge(name, kind);
    const finish = (final: Final): void => this.#finishStep(name, final);
    if (task) this.#submit(name, task, finish);
    else if (signal && this.#signals.has(name))
      finish({ state: "succeeded", result: this.#signals.get(name) });
    else if (sleep_ms) this.#host.setTimer(sleep_ms, () => finish({ state: "succeeded" }));
    else if (timeout_ms) this.#host.setTimer(timeout_ms, () => finish({ state: "timed_out" }));
  }

  #finishStep(name: string, final: Final): void {
    const step = this.#unfinished.get(name);
    if (this.#outcome || !step) return;
    this.#unfinished.delete(name);
    // The history has no tracebacks.
    this.#finished.set(name, {
      ...step,
      ...final,
      error: final.error && { ...final.error, traceback: undefined },
    });
    this.#historyBytes += final.state === "succeeded" ? Buffer.byteLength(final.result ?? "") : ERROR_BYTES;
    // A decision that is being applied continues afterward.
    if (this.#wait) this.#continue();
  }

  #charge(name: string, content: string): void {
    this.#historyBytes += ITEM_BYTES + Buffer.byteLength(name + content);
  }

  #cleanUp(outcome: Final): void {
    for (let cleanup = this.#cleanups.pop(); cleanup; cleanup = this.#cleanups.pop()) {
      const { name, task, on } = cleanup;
      if (on === "failure" && outcome.state === "succeeded") continue;
      return this.#submit(name, task, ({ state, error }) => {
        const message = `cleanup ${name} failed: ${error?.message ?? state}`;
        if (state !== "succeeded") this.#cleanupErrors.push({ ...error, message });
      });
    }
    if (this.#isConcluded) return;
    this.#isConcluded = true;
    this.#host.conclude(afterCleanups(outcome, this.#cleanupErrors));
  }

  #submit(name: string, task: TaskDocument, then: (final: Final) => void, history?: History): void {
    const cancel = this.#host.submit({ ...task, id: newId() }, name, history, (final) => {
      this.#cancellers.delete(cancel);
      then(final);
      this.#continue();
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

function newId(): string {
  return randomUUID().replaceAll("-", "");
}
