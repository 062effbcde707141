import type { Client } from "./backend.js";
import { Handle } from "./handle.js";
import { randomId } from "./id.js";
import { encode, type Json } from "./json.js";
import { compileOptions } from "./options.js";
import { PAYLOAD_BYTES_MAX } from "./protocol.js";

const NAME = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/;

/** A reference to a job of the cluster configuration. `R` is the result type of its runs. */
export class Job<R = Record<string, Json>> {
  /** The name of the job. */
  readonly name: string;
  readonly #client: Client;
  readonly #key: string | undefined;

  /** @internal */
  constructor(client: Client, name: string, key?: string) {
    if (typeof name !== "string" || !NAME.test(name)) {
      throw new TypeError(
        `invalid job name ${JSON.stringify(name)}: expected at most 63 of a-z, 0-9 and '-'`,
      );
    }
    this.name = name;
    this.#client = client;
    this.#key = key;
  }

  /** Returns a copy with an idempotency key. `undefined` removes the key. */
  using(options: { key: string | number | undefined }): Job<R> {
    const unknown = Object.keys(options).find((name) => name !== "key");
    if (unknown) throw new TypeError(`${this.name}: unknown option ${unknown}: expected key`);
    const { idempotency_key: key } = compileOptions(this.name, options).fieldsOf([]);
    return new Job(this.#client, this.name, key as string | undefined);
  }

  /** Starts a run, and resolves when the cluster has stored it durably. A parameter that is `undefined` has its default. */
  async submit(
    params: Readonly<Record<string, string | number | boolean | readonly string[] | undefined>> = {},
  ): Promise<Handle<R>> {
    if (typeof params !== "object" || params === null || Symbol.iterator in params)
      throw new TypeError(`${this.name}: params must be an object`);
    const given = Object.fromEntries(Object.entries(params).filter(([, value]) => value !== undefined));
    encode(given, `${this.name}: params`, PAYLOAD_BYTES_MAX);
    const backend = this.#client.backend();
    const id = randomId();
    const stored = await backend.startRun(this.name, { id, params: given, idempotency_key: this.#key });
    return new Handle(backend, this.#client.codec, stored, stored !== id);
  }
}
