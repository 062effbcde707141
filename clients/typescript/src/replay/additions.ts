// Collects what one replay adds to a workflow, within the cluster's limits.

import { Fail } from "../errors.js";
import { NoStorage, OverLimit, STORAGE_HINT } from "../json.js";
import {
  type Cleanup,
  type Decision,
  type History,
  type NewStep,
  PAYLOAD_BYTES_MAX,
  PUBLISHED_BYTES_MAX,
  PUBLISHED_NAMES_MAX,
  STEPS_MAX,
} from "../protocol.js";

/** The cluster's limit of 1 MiB, less the room for published values and for the awaited names or the outcome. */
export const ADDITIONS_BYTES_MAX = 700 * 1024;
/** The size of the longest reference that a node creates, as JSON. */
export const REFERENCE_JSON_BYTES = 432;
/** The limit for the payloads of a decision in a cluster with storage. */
const PAYLOADS_BYTES_MAX = 1024 * 1024 * 1024;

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
  /** The size of the additions after the worker has replaced as many payloads as it can by references. */
  #bytes = 0;
  #payloadBytes = 0;
  #stepCount = 0;
  #hasStorage = false;

  /** Adds recorded values. `stepCount` is the number of all recorded steps and cleanups. */
  extend({ values = {}, has_storage = false }: History, stepCount: number): void {
    this.#hasStorage = has_storage;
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
    this.#bytes = this.#payloadBytes = 0;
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
    this.#charge(jsonBytes([name, text]));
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

  #chargeStep(entry: NewStep | Cleanup): void {
    const { task } = entry;
    const bytes = task ? Buffer.byteLength(task.payload) : 0;
    if (bytes > PAYLOAD_BYTES_MAX && !this.#hasStorage) throw new NoStorage(`${task?.kind}: the payload`);
    if (this.#stepCount >= STEPS_MAX)
      throw new TooManySteps(
        `the workflow exceeds the limit of ${STEPS_MAX} steps: use flow.restart() or children`,
      );
    if (this.#payloadBytes + bytes > PAYLOADS_BYTES_MAX)
      throw new OverLimit(
        "the workflow adds more than 1 GiB of payloads without waiting: start the steps in batches",
      );
    if (task && this.#hasStorage) {
      const inlineBytes = bytes > REFERENCE_JSON_BYTES ? Infinity : jsonBytes(task.payload);
      const otherBytes = jsonBytes({ ...entry, task: { ...task, payload: "" } }) - '""'.length;
      this.#charge(otherBytes + Math.min(inlineBytes, REFERENCE_JSON_BYTES));
    } else {
      this.#charge(jsonBytes(entry));
    }
    this.#payloadBytes += bytes;
    this.#stepCount++;
  }

  #charge(bytes: number): void {
    if (this.#bytes + bytes > ADDITIONS_BYTES_MAX) {
      throw new OverLimit(
        `the workflow adds more than ${ADDITIONS_BYTES_MAX / 1024} KiB of steps and values without waiting: ` +
          `start the steps in batches${this.#hasStorage ? "" : `; ${STORAGE_HINT}`}`,
      );
    }
    this.#bytes += bytes;
  }
}

export function jsonBytes(value: object | string): number {
  return Buffer.byteLength(JSON.stringify(value));
}

/** Describes the limit that published values with these sizes in bytes exceed. */
export function publishedProblem(sizes: readonly number[]): string | undefined {
  if (sizes.length > PUBLISHED_NAMES_MAX)
    return `a workflow can publish at most ${PUBLISHED_NAMES_MAX} names`;
  const bytes = sizes.reduce((sum, size) => sum + size, 0);
  if (bytes <= PUBLISHED_BYTES_MAX) return undefined;
  return `the published values exceed the limit of ${PUBLISHED_BYTES_MAX} bytes in total`;
}
