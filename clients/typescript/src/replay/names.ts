// The names that the steps, cleanups and values of a workflow share.

import { checkStepName } from "../definition.js";
import type { History } from "../protocol.js";

/** The names that the history has, and those that the function has used. Each has the kind of a task, or a role. */
export class Names {
  /** The number of recorded steps and cleanups. */
  stepCount = 0;
  readonly #recorded = new Map<string, string>();
  readonly #claimed = new Map<string, string>();

  get isEmpty(): boolean {
    return this.#recorded.size === 0;
  }

  /** Adds recorded names. Returns the new steps and cleanups that the function has yet to reach. */
  record({ steps = [], cleanups = [], values = {} }: History): string[] {
    const unreached: string[] = [];
    for (const { name, kind } of [...steps, ...cleanups.map((name) => ({ name, kind: "cleanup" }))]) {
      if (this.#recorded.has(name)) continue;
      this.#recorded.set(name, kind);
      this.stepCount++;
      if (!this.#claimed.has(name)) unreached.push(name);
    }
    for (const name of Object.keys(values)) this.#recorded.set(name, "value");
    return unreached;
  }

  /** Returns true if the history has the name with the kind for which the function has used it. */
  isStored(name: string): boolean {
    return this.#recorded.get(name) === this.#claimed.get(name);
  }

  /** Reserves a name, and returns true if the history does not have it. */
  claim(name: string, kind: string): boolean {
    checkStepName(name);
    if (this.#claimed.has(name))
      throw new Error(
        `the name ${JSON.stringify(name)} is used twice: in a loop, include the index in the name`,
      );
    this.#claimed.set(name, kind);
    const recorded = this.#recorded.get(name);
    if (recorded === undefined || recorded === kind) return recorded === undefined;
    throw new Error(
      `the step ${JSON.stringify(name)} was recorded as ${recorded}, but is now ${kind}: ` +
        "restore it, and use flow.version to change it for new workflows",
    );
  }

  release(name: string): void {
    this.#claimed.delete(name);
  }
}
