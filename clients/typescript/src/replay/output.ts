// Withholds the lines that a workflow function would write to the console again in each replay.

import { currentAttempt, detached } from "../context.js";

/** The other methods of the console write through these. */
const METHODS = ["debug", "dir", "dirxml", "error", "info", "log", "warn"];

/** Bounds the lines that a replay retains in case it fails. */
const WITHHELD_MAX = 100;

const wrappers = new WeakSet<object>();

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

/** The last lines that a replay has withheld. A workflow that is suspended in old code would otherwise have no log. */
export class WithheldLines {
  readonly #writes: (() => void)[] = [];

  add(write: () => void): void {
    if (this.#writes.push(write) > WITHHELD_MAX) this.#writes.shift();
  }

  release(): void {
    for (const write of this.#writes.splice(0)) write();
  }
}
