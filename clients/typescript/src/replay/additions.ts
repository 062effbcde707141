// Collects what one replay adds to a workflow, within the cluster's limits.

import { Fail } from "../errors.js";
import { OverLimit } from "../json.js";
import {
  type Cleanup,
  type Decision,
  type History,
  type NewStep,
  PUBLISHED_BYTES_MAX,
  PUBLISHED_NAMES_MAX,
  STEPS_MAX,
} from "../protocol.js";

/** The cluster's limit of 1 MiB, less the room for published values and for the awaited names or the outcome. */
const ADDITIONS_BYTES_MAX = 700 * 1024;

/** The only exceeded limit that fails a workflow instead of suspending it. */
export class TooManySteps extends Fail {}

/** The new parts of a decision. A method that throws has added nothing. */
export class Additions {
  /** The recorded and the new values. */
  readonly values = new Map<string, string>();
  #newValues: [string, string][] = [];
  #cleanups: Cleanup[] = [];
  #steps: NewStep[] = [];
  /** The names and values that the previous decision has added. */
  #requested: { names: string[]; values: [string, string][] } = { names: [], values: [] };
  /** Each decision has all published values, because the cluster may have rejected the previous one. */
  readonly #published = new Map<string, { text: string; bytes: number }>();
  #bytes = 0;
  #stepCount = 0;

  /** Adds recorded values. `stepCount` is the number of all recorded steps and cleanups. */
  extend({ values = {} }: History, stepCount: number): void {
    for (const [name, text] of Object.entries(values)) this.values.set(name, text);
    this.#stepCount = stepCount;
  }

  /** Returns the fields of the decision, and begins the next one. */
  take(): Pick<Decision, "values" | "cleanups" | "steps" | "published"> {
    const published = Array.from(this.#published, ([name, { text }]) => [name, text] as const);
    const fields = {
      values: Object.fromEntries(this.#newValues),
      cleanups: this.#cleanups,
      steps: this.#steps,
      published: published.length > 0 ? Object.fromEntries(published) : undefined,
    };
    const names = [...this.#steps, ...this.#cleanups].map(({ name }) => name);
    this.#requested = { names, values: this.#newValues };
    this.#newValues = [];
    this.#cleanups = [];
    this.#steps = [];
    this.#bytes = 0;
    return fields;
  }

  /** Returns true if the cluster has stored all additions of the previous decision. */
  areStored({ values = {} }: History, isStored: (name: string) => boolean): boolean {
    const requested = this.#requested;
    return requested.names.every(isStored) && requested.values.every(([name, text]) => values[name] === text);
  }

  addStep(step: NewStep): void {
    this.#chargeStep(step);
    this.#steps.push(step);
  }

  addCleanup(cleanup: Cleanup): void {
    this.#chargeStep(cleanup);
    this.#cleanups.push(cleanup);
  }

  addValue(name: string, text: string): void {
    this.#charge([name, text]);
    this.addInternalValue(name, text);
  }

  /** Adds a short value of the SDK, without which the replay cannot continue. */
  addInternalValue(name: string, text: string): void {
    this.#newValues.push([name, text]);
    this.values.set(name, text);
  }

  publish(name: string, text: string): void {
    const bytes = Buffer.byteLength(text);
    const others = [...this.#published].flatMap(([other, value]) => (other === name ? [] : value.bytes));
    const problem = publishedProblem([...others, bytes]);
    if (problem) throw new OverLimit(`cannot publish ${JSON.stringify(name)}: ${problem}`);
    this.#published.set(name, { text, bytes });
  }

  #chargeStep(entry: object): void {
    if (this.#stepCount >= STEPS_MAX)
      throw new TooManySteps(
        `the workflow exceeds the limit of ${STEPS_MAX} steps: use flow.restart() or children`,
      );
    this.#charge(entry);
    this.#stepCount++;
  }

  #charge(entry: object): void {
    const bytes = this.#bytes + Buffer.byteLength(JSON.stringify(entry));
    if (bytes > ADDITIONS_BYTES_MAX) {
      throw new OverLimit(
        `the workflow adds more than ${ADDITIONS_BYTES_MAX / 1024} KiB of steps and values without waiting: ` +
          "start the steps in batches, or pass references to large data",
      );
    }
    this.#bytes = bytes;
  }
}

/** Describes the limit that published values with these sizes in bytes exceed. */
export function publishedProblem(sizes: readonly number[]): string | undefined {
  if (sizes.length > PUBLISHED_NAMES_MAX)
    return `a workflow can publish at most ${PUBLISHED_NAMES_MAX} names`;
  const bytes = sizes.reduce((sum, size) => sum + size, 0);
  if (bytes <= PUBLISHED_BYTES_MAX) return undefined;
  return `the published values exceed the limit of ${PUBLISHED_BYTES_MAX} bytes in total`;
}
