// Loads an outbox for a relay, and for the command `taskd-worker outbox`.

import { Connection } from "../client/connection.js";
import type { Settings } from "../client/settings.js";
import { RequestError } from "../errors.js";
import type { Outbox } from "../outbox/outbox.js";
import { newToken } from "../outbox/ownership.js";
import { clusterOf } from "../outbox/session.js";
import * as sql from "../outbox/sql.js";
import { isPending, KEEP_MS, lagMs, type State, STATES, type Table } from "../outbox/table.js";
import type { Runtime } from "../runtime.js";
import { loadApp, LoadError } from "./load.js";
import { log } from "./log.js";

export interface OutboxCommand {
  action: "schema" | "status" | "cancel" | "resend" | "adopt";
  target: string;
  statements: sql.Statements;
  kind: string | undefined;
  invalid: boolean;
  sinceMs: number | undefined;
}

export async function relay(
  target: string,
  name: string,
  signal: AbortSignal,
  devUrl?: string,
  onLoaded?: () => void,
): Promise<void> {
  const [runtime, outbox] = await loadOutbox(target);
  if (devUrl) runtime.redirect(devUrl);
  onLoaded?.();
  await outbox.relay(runtime.describe().settings, name, Boolean(devUrl), log, signal);
}

/** Returns the output of the command. */
export async function runOutboxCommand({
  action,
  target,
  statements,
  kind,
  invalid,
  sinceMs,
}: OutboxCommand): Promise<string> {
  if (action === "schema") return statements.script();
  const [runtime, { table }] = await loadOutbox(target);
  table.database.takeOver();
  if (action === "adopt") return adopt(table, runtime.describe().settings);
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

async function adopt(table: Table, settings: Settings): Promise<string> {
  const connection = new Connection({ ...settings, requestTimeoutMs: sql.number("request_ms") });
  const cluster = await clusterOf(connection);
  if (cluster === undefined) {
    throw new RequestError(
      "cannot read the ID of the cluster: the token needs a submit grant, " +
        "or the reader role if the leader runs an older release",
    );
  }
  const owner = await table.owner();
  if (owner === cluster) return `the outbox in ${table.name} already belongs to cluster ${cluster}`;
  const pending = (await table.counts()).filter(isPending).reduce((sum, { count }) => sum + count, 0);
  await table.adopt(cluster, newToken());
  return (
    `the outbox in ${table.name} now belongs to cluster ${cluster} (previously ${owner ?? "none"})\n` +
    `${pending} pending rows will be submitted to this cluster; ` +
    "sent rows are repeated only by `taskd-worker outbox resend`"
  );
}

async function status(table: Table): Promise<string> {
  const counts = new Map<string, Partial<Record<State, number>>>();
  for (const { kind, state, count } of await table.counts())
    counts.set(kind, { ...counts.get(kind), [state]: count });
  const survey = await table.survey();
  const lines = [
    `outbox:  ${table.name}`,
    `cluster: ${survey.cluster ?? "none"}`,
    `lag:     ${(lagMs(survey) / 1000).toFixed(1)} s`,
  ];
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
  const invalid = await table.invalid();
  if (invalid.length > 0) lines.push("", "Latest invalid rows:");
  for (const { id, kind, error } of invalid) lines.push(`${id} ${kind} ${error?.replace(/\s+/g, " ")}`);
  return lines.join("\n");
}
