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
  /** True if a wait parks a workflow function, which the next decision resumes. */
  readonly parks: boolean;
  /** True if decisions do not occupy the slots of tasks. */
  readonly decisionSlots: boolean;
  /** True if the results of workflows and their steps must be decodable. */
  readonly validatesResults: boolean;
  /** True if captured logs are sent to the cluster while their attempts run. */
  readonly liveLogs: boolean;
  /** True if the cluster pauses a schedule once the app no longer declares it. */
  readonly pausesUndeclared: boolean;
}

const NO_EDITION: Defaults = {
  captureLogs: false,
  strictReplay: false,
  spans: false,
  unwindOnRestart: false,
  discardArguments: false,
  parks: false,
  decisionSlots: false,
  validatesResults: false,
  liveLogs: false,
  pausesUndeclared: false,
};
const EDITION_0_5: Defaults = { ...NO_EDITION, captureLogs: true, strictReplay: true, spans: true };
const EDITION_0_6: Defaults = { ...EDITION_0_5, unwindOnRestart: true, discardArguments: true };
const EDITION_0_7: Defaults = {
  ...EDITION_0_6,
  parks: true,
  decisionSlots: true,
  validatesResults: true,
  liveLogs: true,
  pausesUndeclared: true,
};

const EDITIONS = new Map<unknown, Defaults>([
  ["0.5", EDITION_0_5],
  ["0.6", EDITION_0_6],
  ["0.7", EDITION_0_7],
]);

/** @internal */
export function defaultsOf(edition: unknown): Defaults {
  if (edition === undefined) return NO_EDITION;
  const defaults = EDITIONS.get(edition);
  if (defaults) return defaults;
  const known = Array.from(EDITIONS.keys(), (name) => inspect(name)).join(" or ");
  throw new TypeError(`unknown edition ${inspect(edition)}: this version of taskd-worker supports ${known}`);
}
