// Moves due rows to the cluster. One relay of a table holds a lease and polls. The others check the lease occasionally, and keep
// no connection. The lease only limits the load and the repeated submissions: correctness does not depend on it.

import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

import { Connection } from "../client/connection.js";
import type { Settings } from "../client/settings.js";
import { Transfers } from "../client/transfers.js";
import { publicMessageOf, RequestError } from "../errors.js";
import { shorten } from "../json.js";
import { backoffMs } from "../time.js";
import { Cancellations } from "./cancellation.js";
import { DatabaseError } from "./database.js";
import { Delivery, type Log, type Rejection } from "./delivery.js";
import { HeldRows } from "./held.js";
import { checkOwner, ForeignError, isForeign, Ownership } from "./ownership.js";
import { Progress } from "./progress.js";
import { Selector } from "./selection.js";
import { type Load, Session } from "./session.js";
import * as sql from "./sql.js";
import { CHUNK_ROWS, KEEP_MS, type Queue, type State, type Survey, type Table } from "./table.js";

const REPORT_MS = sql.number("report_ms");
const STANDBY_MS_MIN = sql.number("standby_min_ms");
const STANDBY_MS_MAX = sql.number("standby_max_ms");

const NO_GRANT = { message: "permission denied: the relay's token needs a submit grant", isDenied: true };

/** Another relay holds the lease. */
class Standby extends Error {}

export class Relay {
  readonly #table: Table;
  readonly #session: Session;
  readonly #ownership: Ownership;
  readonly #progress: Progress;
  readonly #selector: Selector;
  readonly #delivery: Delivery;
  readonly #held: HeldRows;
  readonly #cancellations: Cancellations;
  #holder: string;
  readonly #write: Log;
  #isActive = false;
  #hasConnected = false;
  /** An isolated relay leaves the table alone until it has reached the cluster. */
  #isIsolated = true;
  #renewAt = 0;
  #pruneAt = 0;
  #checks: number | undefined;
  /** The number of steps that have failed since the last complete round. */
  #failures = 0;
  #standbyMs = STANDBY_MS_MIN;
  #error: string | undefined;
  /** The kinds that the cluster has rejected, each with the time of its next turn. */
  readonly #paused = new Map<string, Rejection & { turnAt: number }>();
  readonly #logged = new Map<string, number>();

  constructor(table: Table, settings: Settings, window: number, name: string, isDev: boolean, log: Log) {
    const ownSettings = { ...settings, requestTimeoutMs: sql.number("request_ms") };
    const connection = new Connection(ownSettings);
    const check = (): Promise<void> => this.#holdLease();
    const warn = (message: string): void => this.#log("warning", message);
    this.#table = table;
    this.#session = new Session(connection, name, () => ({
      relay: this.#progress.report(),
      problems: this.#problems(),
    }));
    this.#ownership = new Ownership(table, isDev, warn);
    this.#progress = new Progress(table);
    this.#selector = new Selector(table, window);
    this.#delivery = new Delivery(table, connection, log, {
      check,
      isGranted: (kind) => this.#session.isGranted(kind),
      retainedMs: () => this.#session.retainedMs(),
    });
    this.#held = new HeldRows(table, new Transfers(ownSettings), this.#delivery, warn);
    this.#cancellations = new Cancellations(table, connection, this.#delivery, { check, warn });
    this.#holder = `${name}-${randomBytes(4).toString("hex")}`;
    this.#write = log;
  }

  async run(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) await sleep(await this.#step(), undefined, { signal }).catch(() => undefined);
    this.#held.stop();
    if (this.#isActive) await this.#release();
    await this.#session.leave();
  }

  /** Returns the pause before the next step. */
  async #step(): Promise<number> {
    let pauseMs: number;
    try {
      if (this.#isIsolated) await this.#session.identify();
      this.#isIsolated = false;
      const survey = await this.#survey();
      // After an error, only a complete round shows that the table can be used again.
      this.#progress.isReadable ||= this.#error === undefined;
      await this.#holdLease();
      pauseMs = await this.#round(survey);
    } catch (error) {
      if (!(error instanceof Standby)) return this.#fail(error);
      this.#error = undefined;
      this.#progress.reset();
      this.#standBy();
      await this.#session.leave();
      return this.#standbyMs * (0.5 + Math.random());
    }
    if (this.#error) {
      this.#write("info", "the outbox relay has recovered");
      this.#session.reportAt = 0;
    }
    this.#error = undefined;
    this.#progress.isReadable = true;
    this.#failures = 0;
    // Another relay may have the missing grant.
    if (this.#isDenied()) await this.#release();
    return pauseMs;
  }

  /** Returns the pause before the next step. */
  async #fail(error: unknown): Promise<number> {
    const isExpected = error instanceof RequestError;
    // Neither a foreign table nor an unexpected error is likely to pass soon.
    const isStopped = error instanceof ForeignError || !isExpected;
    const hasFailed = error instanceof DatabaseError;
    this.#error = isExpected ? error.message : `unexpected error: ${publicMessageOf(error)}`;
    const state = error instanceof ForeignError ? "has stopped" : "will retry";
    const details = !isExpected && error instanceof Error ? error.stack : undefined;
    this.#log("warning", `the outbox relay ${state}: ${details ?? this.#error}`);
    if (isStopped || hasFailed) {
      this.#progress.isReadable = false;
      // A standby relay leaves the report to the holder, or a whole fleet would register.
      if (isStopped || this.#isActive || !this.#hasConnected)
        await this.#session.sync([]).catch(() => undefined);
    }
    if (hasFailed) {
      this.#renewAt = 0;
      return (this.#isActive ? REPORT_MS : this.#standbyMs) * (1 + Math.random());
    }
    // Another relay may be able to reach the right cluster.
    if (this.#isActive) await this.#release();
    this.#standBy();
    if (isStopped) {
      this.#progress.reset();
      return backoffMs(++this.#failures, REPORT_MS, sql.number("foreign_ms"));
    }
    this.#isIsolated = true;
    // During an outage, every relay of a fleet becomes isolated in turn.
    return backoffMs(++this.#failures, REPORT_MS, 2 * REPORT_MS);
  }

  #standBy(): void {
    this.#isActive = false;
    this.#table.database.disconnect();
  }

  /** Reads the state of the table, and checks its owner. */
  async #survey(): Promise<Survey> {
    const survey = await this.#ownership.establish(await this.#table.survey(), this.#session.cluster);
    this.#progress.identify(survey.outbox_id);
    if (isForeign(survey.cluster, this.#session.cluster)) {
      // The cluster may have been restored, which changes its ID.
      await this.#session.identify();
      checkOwner(this.#table, survey.cluster, this.#session.cluster);
    }
    return survey;
  }

  async #holdLease(): Promise<void> {
    const now = performance.now();
    const name = this.#session.worker ?? this.#holder;
    if (now < this.#renewAt && name === this.#holder) return;
    const { holder, checks } = await this.#table.lease(name, this.#holder, this.#problems()[0]);
    this.#holder = name;
    this.#hasConnected = true;
    if (holder !== this.#holder) {
      const others = checks - (this.#checks ?? checks);
      this.#standbyMs = Math.min(Math.max(others * sql.number("check_ms"), STANDBY_MS_MIN), STANDBY_MS_MAX);
      this.#checks = checks;
      throw new Standby();
    }
    if (!this.#isActive) this.#log("info", `relaying the outbox in ${this.#table.name}`);
    this.#isActive = true;
    this.#checks = undefined;
    this.#renewAt = now + sql.number("renew_ms");
  }

  async #release(): Promise<void> {
    this.#renewAt = 0;
    await this.#table.release(this.#holder, this.#problems()[0]).catch(() => undefined);
  }

  async #round(survey: Survey): Promise<number> {
    await this.#progress.observe(survey);
    const scheduledMs = survey.scheduled ?? -Infinity;
    const promoted = scheduledMs >= 0 ? await this.#table.promote() : 0;
    const isNear = scheduledMs >= -sql.number("ahead_ms");
    const queues = isNear || survey.ready !== null ? await this.#table.queues() : [];
    await this.#held.observe(survey);
    const loads = await this.#loads(new Set([...queues.map(({ kind }) => kind), ...this.#held.kinds()]));
    if (performance.now() >= this.#session.reportAt) await this.#session.sync([]);
    checkOwner(this.#table, survey.cluster, this.#session.cluster);
    const { count, hasMore } = await this.#submit(survey, queues, loads);
    if (survey.cancelling !== null) await this.#cancellations.forward();
    for (const state of ["sent", "cancelled"] as const) {
      if ((survey[state] ?? 0) > KEEP_MS + sql.number("prune_ms") && performance.now() >= this.#pruneAt)
        await this.#prune(state);
    }
    if (promoted >= CHUNK_ROWS / 2 || (hasMore && count > 0)) return 0;
    return sql.number(count > 0 || hasMore || this.#held.isBusy() ? "busy_ms" : "idle_ms");
  }

  /** Returns the loads of the kinds that may be submitted now. */
  async #loads(kinds: Set<string>): Promise<Map<string, Load>> {
    const now = performance.now();
    const turns = [...kinds].filter((kind) => (this.#paused.get(kind)?.turnAt ?? 0) <= now).sort();
    const known = await this.#session.loads(turns);
    for (const [kind, { turnAt }] of this.#paused)
      if (!kinds.has(kind) || turnAt <= now) this.#paused.delete(kind);
    const loads = new Map<string, Load>();
    for (const kind of turns) {
      const load = known.get(kind);
      if (load) loads.set(kind, load);
      else this.#pause(kind, NO_GRANT);
    }
    return loads;
  }

  /** Returns the number of rows that were tried, and whether more have room. */
  async #submit(
    survey: Survey,
    queues: Queue[],
    loads: Map<string, Load>,
  ): Promise<{ count: number; hasMore: boolean }> {
    let isFinal = true;
    try {
      const { ids, hasMore, backlogged } = await this.#selector.choose(queues, loads);
      const { count, rejections } = await this.#delivery.deliver(ids, {
        admit: (rows) => this.#held.admit(rows),
      });
      for (const [kind, rejection] of rejections) this.#pause(kind, rejection);
      const rooms = new Map(Array.from(loads, ([kind, load]) => [kind, this.#selector.room(load)]));
      const heldCount = await this.#held.advance(rooms, backlogged);
      isFinal = this.#isDenied();
      return { count: count + heldCount, hasMore };
    } finally {
      const due = [...queues.flatMap(({ kind, is_due }) => (is_due ? kind : [])), ...this.#held.kinds()];
      const reasons = this.#rejections();
      for (const [kind, load] of loads)
        if (this.#selector.room(load) === 0) reasons.set(kind, `the window of kind ${kind} is full`);
      const completed = this.#delivery.takeCompleted();
      await this.#progress.record(survey, { due, completed, reasons, isFinal });
    }
  }

  async #prune(state: State): Promise<void> {
    const rows = await this.#table.expired(state);
    // The handle of a merged row needs the row to find its task.
    const merged = rows.flatMap(({ id, task_id: task }) => (task && task !== id ? { id, task } : []));
    const [finished, isComplete] = await this.#delivery.outcomes(merged.map(({ task }) => task));
    const kept = merged.flatMap(({ id, task }) => (finished.has(task) ? [] : id));
    await this.#table.prune(
      rows.map(({ id }) => id),
      kept,
    );
    if (!isComplete) this.#pruneAt = performance.now() + sql.number("archive_ms");
  }

  #pause(kind: string, rejection: Rejection): void {
    const turnAt = performance.now() + (rejection.isDenied ? sql.number("denied_ms") : REPORT_MS);
    this.#paused.set(kind, { ...rejection, turnAt });
    this.#log("warning", describe(kind, rejection));
  }

  #isDenied(): boolean {
    return [...this.#paused.values()].some(({ isDenied }) => isDenied);
  }

  #rejections(): Map<string, string> {
    const reasons = this.#held.problems();
    for (const [kind, rejection] of this.#paused) reasons.set(kind, describe(kind, rejection));
    return new Map([...reasons].sort(([a], [b]) => (a < b ? -1 : 1)));
  }

  #problems(): string[] {
    const problems = [this.#error ?? [], [...this.#rejections().values()].slice(0, 7)];
    return problems.flat().map((problem) => shorten(problem, 512));
  }

  /** Logs a message, unless a similar one was logged recently. */
  #log(level: "info" | "warning", message: string): void {
    const [now, key] = [performance.now(), message.replace(/\P{L}/gu, "")];
    for (const [other, until] of this.#logged) if (until <= now) this.#logged.delete(other);
    if (this.#logged.has(key)) return;
    this.#logged.set(key, now + sql.number("log_ms"));
    this.#write(level, message);
  }
}

function describe(kind: string, { message }: Rejection): string {
  return `the outbox cannot submit ${kind}: ${message}`;
}
