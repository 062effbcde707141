// The commands `taskd-worker relay` and `taskd-worker outbox`.

import type { Outbox } from "../outbox/outbox.js";
import { SCHEMA } from "../outbox/schema.js";
import { KEEP_MS, type State, STATES, type Table } from "../outbox/table.js";
import type { Runtime } from "../runtime.js";
import { loadApp, LoadError } from "./load.js";
import { log } from "./log.js";

export interface OutboxCommand {
  action: "schema" | "status" | "cancel" | "resend";
  target: string;
  kind: string | undefined;
  invalid: boolean;
  sinceMs: number | undefined;
}

export async function relay(
  target: string,
  name: string,
  signal: AbortSignal,
  devUrl?: string,
): Promise<void> {
  const [runtime, outbox] = await loadOutbox(target);
  if (devUrl) runtime.redirect(devUrl);
  await outbox.relay(runtime.describe().settings, name, log, signal);
}

/** Returns the output of the command. */
export async function runOutboxCommand({
  action,
  target,
  kind,
  invalid,
  sinceMs,
}: OutboxCommand): Promise<string> {
  if (action === "schema") return SCHEMA.trimEnd();
  const [, { table }] = await loadOutbox(target);
  table.database.takeOver();
  if (action === "cancel") return `cancelled ${await table.cancelAll(kind, invalid)} rows`;
  if (sinceMs && sinceMs > KEEP_MS)
    console.error("warning: rows that were sent more than a day ago have been deleted");
  if (action === "resend") return `${await table.resend(kind, sinceMs)} rows will be submitted again`;
  return status(table);
}

async function loadOutbox(target: string): Promise<[Runtime, Outbox]> {
  const runtime = await loadApp(target);
  if (!runtime.outbox) throw new LoadError(`the app has no outbox: ${target} must create an Outbox`);
  return [runtime, runtime.outbox];
}

async function status(table: Table): Promise<string> {
  const counts = new Map<string, Partial<Record<State, number>>>();
  for (const { kind, state, count } of await table.counts())
    counts.set(kind, { ...counts.get(kind), [state]: count });
  const ages = await table.ages();
  const lagMs = Math.max(ages.ready ?? 0, ages.scheduled ?? 0, 0);
  const lines = [`outbox:  ${table.database.name}`, `lag:     ${(lagMs / 1000).toFixed(1)} s`];
  const lease = await table.holder();
  const until = lease && lease.expired_ms > 0 ? ` (until ${Math.round(lease.expired_ms / 1000)} s ago)` : "";
  lines.push(`relay:   ${lease?.holder ?? "none"}${until}`);
  if (lease?.problem) lines.push(`problem: ${lease.problem}`);
  const width = Math.max(4, ...Array.from(counts.keys(), (kind) => kind.length));
  const line = (kind: string, cell: (state: State) => string | number): string =>
    [kind.padEnd(width), ...STATES.map((state) => String(cell(state)).padStart(10))].join(" ");
  lines.push(
    "",
    line("KIND", (state) => state.toUpperCase()),
  );
  for (const [kind, states] of counts) lines.push(line(kind, (state) => states[state] ?? 0));
  const invalid = await table.invalid(10);
  if (invalid.length > 0) lines.push("", "Latest invalid rows:");
  for (const { id, kind, error } of invalid) lines.push(`${id} ${kind} ${error?.replace(/\s+/g, " ")}`);
  return lines.join("\n");
}
