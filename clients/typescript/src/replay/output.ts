// Withholds the lines that a workflow function would write to the console again in each replay.

import { currentAttempt, detached } from "../context.js";

/** The other methods of the console write through these. */
const METHODS = ["debug", "dir", "dirxml", "error", "info", "log", "warn"];

/** Bounds the lines that a replay retains in case it fails. */
const WITHHELD_MAX = 100;

const wrappers = new WeakSet<object>();
const warnings = new Set<string>();

/** Passes the lines of a workflow function to its replay. Applications and test runners can replace a method at any time. */
export function interceptConsole(): void {
  for (const name of METHODS) {
    const original: unknown = Reflect.get(console, name);
    if (typeof original !== "function" || wrappers.has(original)) continue;
    // A proxy retains the properties of a mock.
    const wrapper = new Proxy(original, {
      apply(_, target: unknown, args: unknown[]): void {
        const write = (): void => void Reflect.apply(original, target, args);
        const replay = currentAttempt.getStore()?.replay;
        if (!replay?.withholdLine(write)) write();
      },
    });
    wrappers.add(wrapper);
    Reflect.set(console, name, wrapper);
  }
}

/** Emits a warning of the SDK, which Node.js prints through the console. */
export function warn(message: string): void {
  detached(() => process.emitWarning(message));
}

/** Logs a warning once in each process. */
export function warnOnce(message: string): void {
  if (!warnings.has(message)) warn(message);
  warnings.add(message);
}

/** The lines of one decision. */
export class Lines {
  /** The last repeated lines. A workflow that is suspended in old code would otherwise have no log. */
  readonly #withheld: (() => void)[] = [];
  #newCount = 0;
  /** The number of new lines that an abandoned replay of the decision has already written. */
  readonly #writtenCount: number;

  constructor(abandoned?: Lines) {
    this.#writtenCount = abandoned ? Math.max(abandoned.#newCount, abandoned.#writtenCount) : 0;
  }

  /** Returns true if the line must not be written now. */
  withhold(write: () => void, isRepeated: boolean): boolean {
    if (!isRepeated) return ++this.#newCount <= this.#writtenCount;
    if (this.#withheld.push(write) > WITHHELD_MAX) this.#withheld.shift();
    return true;
  }

  release(): void {
    for (const write of this.#withheld.splice(0)) write();
  }
}
