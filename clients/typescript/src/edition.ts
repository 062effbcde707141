// The defaults that each edition selects. A released edition never changes.

import { inspect } from "node:util";

/** @internal */
export interface Defaults {
  readonly captureLogs: boolean;
  /** True if replays are strict, can catch exceeded limits, and log each line once. */
  readonly strictReplay: boolean;
  /** True if each attempt has an OpenTelemetry span. */
  readonly spans: boolean;
}

const EDITIONS = new Map<unknown, Defaults>([
  ["0.5", { captureLogs: true, strictReplay: true, spans: true }],
]);

/** @internal */
export function defaultsOf(edition: unknown): Defaults {
  if (edition === undefined) return { captureLogs: false, strictReplay: false, spans: false };
  const defaults = EDITIONS.get(edition);
  if (defaults) return defaults;
  const known = Array.from(EDITIONS.keys(), (name) => inspect(name)).join(" or ");
  throw new TypeError(`unknown edition ${inspect(edition)}: this version of taskd-worker supports ${known}`);
}
