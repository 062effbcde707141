// Computes and delivers the values of `flow.value`.

import type { LimitExceeded } from "../errors.js";
import type { Additions } from "./additions.js";

export const FOREIGN =
  "awaits something other than its flow, such as a timer or a request: move that into a step or flow.value()";

/** A request for a value. */
export interface Value {
  name: string;
  /** The position in the function, if the value is new. */
  place?: Error | undefined;
  /** The error with which an earlier replay has rejected the value. */
  exceeded?: LimitExceeded | undefined;
  compute(): Promise<string>;
  resolve(text: string): void;
  reject(error: LimitExceeded): void;
}

/** The services of the replay. */
interface Host {
  readonly additions: Additions;
  /** Throws if the function of a new value must not be called. */
  permit(value: Value): void;
  /** Returns the catchable error for an exceeded limit, and throws any other. */
  reject(error: unknown, name: string): LimitExceeded;
  abort(error: unknown): void;
  hasEnded(): boolean;
}

/** The call of a value's function. */
interface Call {
  readonly name: string;
  readonly text: Promise<string>;
}

export class Values {
  readonly #host: Host;
  readonly #requested: Value[] = [];
  /** The calls that the current decision has made. */
  #calls: Call[] = [];
  /** The calls of an abandoned replay of the same decision, which are not repeated. */
  readonly #inherited: Call[];
  /** Set while the function of a value runs. */
  #interrupt: (() => void) | undefined;

  constructor(host: Host, abandoned: Values | undefined) {
    this.#host = host;
    this.#inherited = abandoned ? [...abandoned.#calls, ...abandoned.#inherited] : [];
  }

  request(value: Value): void {
    this.#requested.push(value);
  }

  /** Ends the replay if the function of a value is running. That function may otherwise wait forever. */
  interrupt(): void {
    this.#interrupt?.();
  }

  beginDecision(): void {
    this.#calls = [];
  }

  /** Settles the oldest request. Returns false if there is none. */
  async deliverNext(): Promise<boolean> {
    const value = this.#requested.shift();
    if (!value) return false;
    const { values } = this.#host.additions;
    if (!value.exceeded && !values.has(value.name)) {
      try {
        value.exceeded = await this.#record(value);
      } catch (error) {
        this.#host.abort(error);
      }
      this.#interrupt = undefined;
    }
    if (this.#host.hasEnded()) return true;
    if (value.exceeded) value.reject(value.exceeded);
    else value.resolve(values.get(value.name) as string);
    return true;
  }

  /** Computes and records a new value. Returns the error of an exceeded limit that the function can catch. */
  async #record(value: Value): Promise<LimitExceeded | undefined> {
    const { name } = value;
    this.#host.permit(value);
    const index = this.#inherited.findIndex((call) => call.name === name);
    const [call = { name, text: this.#compute(value) }] = index < 0 ? [] : this.#inherited.splice(index, 1);
    try {
      this.#host.additions.addValue(name, await call.text);
      this.#calls.push(call);
      return undefined;
    } catch (error) {
      const exceeded = this.#host.reject(error, name);
      this.#calls.push(call);
      return exceeded;
    }
  }

  #compute(value: Value): Promise<string> {
    return new Promise((resolve, reject) => {
      this.#interrupt = () => {
        const error = new Error(`the function of flow.value() uses the flow, or the workflow ${FOREIGN}`);
        this.#host.abort(error);
        reject(error);
      };
      value.compute().then(resolve, reject);
    });
  }
}
