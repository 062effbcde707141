// Ties a table to the one cluster that its owner row names.

import { randomBytes } from "node:crypto";

import { RequestError } from "../errors.js";
import type { Survey, Table } from "./table.js";

const HINT =
  "to move the outbox and its pending rows to this cluster, run `taskd-worker outbox adopt APP`; in a copy of the " +
  "database, run `taskd-worker outbox cancel APP --all` first";

/** The table belongs to another cluster. */
export class ForeignError extends RequestError {}

/** A relay's view of the owner row. */
export class Ownership {
  readonly #table: Table;
  readonly #isDev: boolean;
  readonly #warn: (message: string) => void;
  /** If the table is truncated, its outbox keeps this ID and its cluster. */
  #token: string | null = null;

  constructor(table: Table, isDev: boolean, warn: (message: string) => void) {
    this.#table = table;
    this.#isDev = isDev;
    this.#warn = warn;
  }

  /** Records `cluster` in a table without an owner. Returns the current survey. Rejects with `RequestError`. */
  async establish(survey: Survey, cluster: string | undefined): Promise<Survey> {
    if (cluster === undefined) {
      this.#warn(
        "cannot check which cluster the outbox belongs to: the cluster has not revealed its ID, " +
          "because it runs an older release or the token has no submit grant",
      );
    } else if (survey.cluster === null) {
      if (this.#isDev && survey.was_served && !this.#token) {
        const message =
          `the outbox in ${this.#table.name} has had a relay of an unknown cluster, ` +
          `but this is the development cluster ${cluster}; ${HINT}`;
        throw new ForeignError(message, 409);
      }
      if (survey.may_insert || this.#isDev) {
        await this.#table.own(cluster, this.#token ?? newToken());
        survey = await this.#table.survey();
      } else this.#warn("cannot record which cluster the outbox belongs to: grant INSERT on taskd_outbox");
    }
    if (survey.cluster === cluster) this.#token = survey.token;
    return survey;
  }
}

export function isForeign(owner: string | null, cluster: string | undefined): boolean {
  return cluster !== undefined && owner !== null && owner !== cluster;
}

/** Throws `ForeignError` unless the rows may be submitted to `cluster`. */
export function checkOwner(table: Table, owner: string | null, cluster: string | undefined): void {
  if (!isForeign(owner, cluster)) return;
  const message = `the outbox in ${table.name} belongs to cluster ${owner}, but this is cluster ${cluster}`;
  throw new ForeignError(`${message}; ${HINT}`, 409);
}

export function newToken(): string {
  return randomBytes(16).toString("hex");
}
