// The defaults that each edition selects. A released edition never changes.

import { inspect } from "node:util";

/** @internal */
export interface Defaults {
  readonly captureLogs: boolean;
  /** True if replays are strict, can catch exceeded limits, and log each line once. */
  readonly strictReplay: boolean;
  /** True if each attempt has an OpenTelemetry span. */
  readonly spans: boolean;
  /** True if a restart waits for `finally` blocks, and suspends the workflow instead of skipping one. */
  readonly unwindOnRestart: boolean;
  /** True if the cluster deletes the large arguments of a workflow's successful steps. */
  readonly discardArguments: boolean;
}

const NO_EDITION: Defaults = {
  captureLogs: false,
  strictReplay: false,
  spans: false,
  unwindOnRestart: false,
  discardArguments: false,
};
const EDITION_0_5: Defaults = { ...NO_EDITION, captureLogs: true, strictReplay: true, spans: true };
const EDITION_0_6: Defaults = { ...EDITION_0_5, unwindOnRestart: true, discardArguments: true };

const EDITIONS = new Map<unknown, Defaults>([
  ["0.5", EDITION_0_5],
  ["0.6", EDITION_0_6],
]);

/** @internal */
export function defaultsOf(edition: unknown): Defaults {
  if (edition === undefined) return NO_EDITION;
  const defaults = EDITIONS.get(edition);
  if (defaults) return defaults;
  const known = Array.from(EDITIONS.keys(), (name) => inspect(name)).join(" or ");
  throw new TypeError(`unknown edition ${inspect(edition)}: this version of taskd-worker supports ${known}`);
}
