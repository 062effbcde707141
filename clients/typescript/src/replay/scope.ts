// The asynchronous context of a workflow function.
//
// Code after an `await` has the context from before it, so a parked function would remain in its first
// attempt. Its context therefore refers to the attempt and the span of the current decision.

import { currentAttempt, type RunningAttempt, type RunningReplay } from "../context.js";
import { openTelemetry, type TraceContext } from "../trace.js";

export class Scope {
  readonly #replay: RunningReplay;
  readonly #attempt = {} as RunningAttempt;
  #trace: TraceContext | undefined;

  constructor(replay: RunningReplay) {
    this.#replay = replay;
  }

  /** True while code of the function runs. */
  get isCurrent(): boolean {
    return currentAttempt.getStore() === this.#attempt;
  }

  /** Moves the function into the running attempt. */
  join(): void {
    const attempt = currentAttempt.getStore();
    if (!attempt) throw new Error("a decision needs an attempt");
    // The worker must not wait for the promises that a replay leaves pending.
    const start = { ...attempt.start, hasEnded: true };
    Object.assign(this.#attempt, attempt, { start, replay: this.#replay });
    this.#trace = openTelemetry().context?.active();
  }

  /** Calls the function. */
  run(call: () => void, mayPark: boolean): void {
    const manager = mayPark ? openTelemetry().context : undefined;
    const run = (): void => currentAttempt.run(this.#attempt, call);
    if (!manager) return run();
    manager.with(new LiveContext((key) => this.#trace?.getValue(key)), run);
  }
}

/** An OpenTelemetry context that looks up each value when it is requested. */
class LiveContext implements TraceContext {
  constructor(readonly getValue: (key: symbol) => unknown) {}

  setValue(key: symbol, value: unknown): TraceContext {
    return new LiveContext((other) => (other === key ? value : this.getValue(other)));
  }

  deleteValue(key: symbol): TraceContext {
    return this.setValue(key, undefined);
  }
}
