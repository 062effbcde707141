// Collects what one replay adds to a workflow, within the cluster's limits.

import { Fail } from "../errors.js";
import { OverLimit } from "../json.js";
import {
  type Cleanup,
  type Decision,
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
  readonly values: Map<string, string>;
  readonly #newValues: [string, string][] = [];
  readonly #cleanups: Cleanup[] = [];
  readonly #steps: NewStep[] = [];
  readonly #published = new Map<string, { text: string; bytes: number }>();
  #bytes = 0;
  #stepCount: number;

  constructor(values: Record<string, string>, stepCount: number) {
    this.values = new Map(Object.entries(values));
    this.#stepCount = stepCount;
  }

  get fields(): Pick<Decision, "values" | "cleanups" | "steps" | "published"> {
    const published = Array.from(this.#published, ([name, { text }]) => [name, text] as const);
    return {
      values: Object.fromEntries(this.#newValues),
      cleanups: this.#cleanups,
      steps: this.#steps,
      published: published.length > 0 ? Object.fromEntries(published) : undefined,
    };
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
