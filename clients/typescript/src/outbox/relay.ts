// Moves due rows to the cluster. One relay of a table holds a lease and polls. The others check the lease occasionally, and keep
// no connection. The lease only limits the load and the repeated submissions: correctness does not depend on it.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

import { Connection } from "../client/connection.js";
import type { Settings } from "../client/settings.js";
import { RequestError } from "../errors.js";
import { clip } from "../json.js";
import { backoffMs } from "../time.js";
import { DatabaseError } from "./database.js";
import { BATCH_BYTES_MAX, Delivery, type Log, type Rejection } from "./delivery.js";
import { type Cancelling, CHUNK_ROWS, KEEP_MS, type State, type Table } from "./table.js";

const LEASE_MS = 10_000;
const RENEW_MS = 2000;
const REQUEST_MS = 5000;

/** The pauses after a round without and with rows. */
const IDLE_MS = 100;
const BUSY_MS = 20;

/** The interval of reports to the cluster, and of retries after an error or a full log. */
const REPORT_MS = 1000;
const DENIED_MS = 5000;
const ARCHIVE_MS = 30_000;
const LOG_MS = 60_000;

/** Standby relays adapt their interval, so that together they check the lease about twice per second. */
const CHECK_MS = 500;
const STANDBY_MS_MIN = 1000;
const STANDBY_MS_MAX = 30_000;

const ROUND_ROWS = 1000;
const ROUND_KINDS = 50;

/** Rows are submitted this early, unless they would take the room of rows that are due. */
const AHEAD_MS = 60_000;

/** A submission of a relay that has died can arrive for this long. */
const IN_FLIGHT_MS = 15_000;

/** Another relay holds the lease. */
class Standby extends Error {}

/** The state of a kind that has ready rows. */
interface Queue {
  /** The earliest time of the next turn. */
  turnAt: number;
  /** For each priority, the lane that was served last. */
  lanes: Map<number, string>;
  rejection?: Rejection | undefined;
}

interface RelayResponse {
  backlog?: Record<string, number>;
  retained_ms?: number;
}

export class Relay {
  readonly #table: Table;
  readonly #connection: Connection;
  readonly #delivery: Delivery;
  readonly #window: number;
  readonly #name: string;
  readonly #holder: string;
  readonly #write: Log;
  #session = randomUUID().replaceAll("-", "");
  #seq = 0;
  #isActive = false;
  /** The number of consecutive steps that could not reach the cluster. */
  #isolatedSteps = 0;
  #hasConnected = false;
  /** The cancelling rows for which the cluster named no task, each with the reason if it may have one. */
  #missing = new Map<string, string | null>();
  #cancelAt = 0;
  #pruneAt = 0;
  #renewAt = 0;
  #reportAt = 0;
  #countAt = 0;
  /** The time until which each kind is not submitted early. */
  readonly #crowded = new Map<string, number>();
  #checks: number | undefined;
  #standbyMs = STANDBY_MS_MIN;
  readonly #report = { lag_ms: 0, invalid: 0 };
  #error: string | undefined;
  readonly #queues = new Map<string, Queue>();
  readonly #logged = new Map<string, number>();

  constructor(table: Table, settings: Settings, window: number, name: string, log: Log) {
    this.#table = table;
    this.#connection = new Connection({ ...settings, requestTimeoutMs: REQUEST_MS });
    this.#delivery = new Delivery(table, this.#connection, log, {
      check: () => this.#holdLease(),
      isGranted: async (kind) => (await this.#sync([kind]))?.has(kind) ?? false,
      retainedMs: async () => (await this.#exchange([]))?.retained_ms ?? 0,
    });
    this.#window = window;
    this.#name = name;
    this.#holder = `${name}-${this.#session.slice(0, 8)}`;
    this.#write = log;
  }

  async run(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) await sleep(await this.#step(), undefined, { signal }).catch(() => undefined);
    if (this.#isActive) await this.#release();
    await this.#leave();
  }

  /** Returns the pause before the next step. */
  async #step(): Promise<number> {
    let pauseMs: number;
    try {
      if (this.#isolatedSteps > 0) await this.#sync([]);
      this.#isolatedSteps = 0;
      await this.#holdLease();
      pauseMs = await this.#round();
      if (this.#error) this.#write("info", "the outbox relay has recovered");
      this.#error = undefined;
    } catch (error) {
      if (error instanceof Standby) {
        this.#isActive = false;
        this.#error = undefined;
        this.#table.database.disconnect();
        await this.#leave();
        return this.#standbyMs * (0.5 + Math.random());
      }
      if (!(error instanceof RequestError)) throw error;
      this.#error = error.message;
      this.#log("warning", `the outbox relay will retry: ${error.message}`);
      if (error instanceof DatabaseError) {
        this.#renewAt = 0;
        // A standby relay leaves the report to the holder, or a whole fleet would register.
        if (this.#isActive || !this.#hasConnected) await this.#sync([]).catch(() => undefined);
        return (this.#isActive ? REPORT_MS : this.#standbyMs) * (1 + Math.random());
      }
      // Another relay may be able to reach the cluster.
      if (this.#isActive) await this.#release();
      this.#isActive = false;
      this.#table.database.disconnect();
      // During an outage, every relay of a fleet becomes isolated in turn.
      return backoffMs(++this.#isolatedSteps, REPORT_MS, 2 * REPORT_MS);
    }
    // Another relay may have the missing grant.
    if ([...this.#queues.values()].some(({ rejection }) => rejection?.isDenied)) await this.#release();
    return pauseMs;
  }

  async #holdLease(): Promise<void> {
    const now = performance.now();
    if (now < this.#renewAt) return;
    const { holder, checks } = await this.#table.lease(this.#holder, LEASE_MS, this.#problems()[0]);
    this.#hasConnected = true;
    if (holder !== this.#holder) {
      const others = checks - (this.#checks ?? checks);
      this.#standbyMs = Math.min(Math.max(others * CHECK_MS, STANDBY_MS_MIN), STANDBY_MS_MAX);
      this.#checks = checks;
      throw new Standby();
    }
    if (!this.#isActive) this.#log("info", `relaying the outbox in ${this.#table.database.name}`);
    this.#isActive = true;
    this.#checks = undefined;
    this.#renewAt = now + RENEW_MS;
  }

  async #release(): Promise<void> {
    this.#renewAt = 0;
    await this.#table.release(this.#holder, this.#problems()[0]).catch(() => undefined);
  }

  async #round(): Promise<number> {
    const [table, now] = [this.#table, performance.now()];
    const ages = await table.ages();
    for (const [kind, until] of this.#crowded) if (until <= now) this.#crowded.delete(kind);
    const isDue = ages.scheduled !== null && ages.scheduled >= -AHEAD_MS;
    const promoted = isDue ? await table.promote(AHEAD_MS, [...this.#crowded.keys()]) : 0;
    const ready = promoted > 0 || ages.ready !== null ? await table.queues() : new Map<string, number[]>();
    this.#report.lag_ms = Math.round(Math.max(ages.ready ?? 0, ages.scheduled ?? 0, 0));
    if (now >= this.#countAt) {
      this.#report.invalid = await table.countInvalid();
      this.#countAt = now + 5 * REPORT_MS;
    }
    for (const kind of this.#queues.keys()) if (!ready.has(kind)) this.#queues.delete(kind);
    for (const kind of ready.keys())
      this.#queues.set(kind, this.#queues.get(kind) ?? { turnAt: 0, lanes: new Map() });
    const due = [...this.#queues]
      .filter(([, { turnAt }]) => turnAt <= now)
      .sort(([, a], [, b]) => a.turnAt - b.turnAt);
    const turns = due.slice(0, ROUND_KINDS);
    const kinds = turns.map(([kind]) => kind);
    const backlogs =
      kinds.length > 0 || now >= this.#reportAt
        ? ((await this.#sync(kinds)) ?? (await this.#backlogsOfOldCluster(kinds)))
        : undefined;
    const ids: string[] = [];
    let hasMore = due.length > turns.length;
    for (const [kind, queue] of turns) {
      queue.turnAt = now;
      queue.rejection = undefined;
      const backlog = backlogs?.get(kind);
      if (backlog === undefined) {
        this.#pause(kind, {
          message: "permission denied: the relay's token needs a submit grant",
          isDenied: true,
        });
        continue;
      }
      const [room, share] = [this.#window - backlog, Math.floor(ROUND_ROWS / turns.length)];
      const limits = { count: Math.min(room, share), bytes: BATCH_BYTES_MAX / turns.length };
      const [picked, isCut] = await this.#pick(kind, ready.get(kind) ?? [], queue.lanes, limits);
      ids.push(...picked);
      hasMore ||= isCut && room > share;
      if (picked.length + backlog > this.#window / 2) this.#crowded.set(kind, now + AHEAD_MS);
    }
    const { count, rejections } = await this.#delivery.deliver(ids);
    for (const [kind, rejection] of rejections) this.#pause(kind, rejection);
    if (ages.cancelling !== null && now >= this.#cancelAt) await this.#forwardCancellations();
    for (const state of ["sent", "cancelled"] as const) {
      // The margin collects rows for a minute.
      if ((ages[state] ?? 0) > KEEP_MS + 60_000 && now >= this.#pruneAt) await this.#prune(state);
    }
    if (promoted >= CHUNK_ROWS / 2 || (hasMore && count > 0)) return 0;
    return count > 0 ? BUSY_MS : IDLE_MS;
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
    if (!isComplete) this.#pruneAt = performance.now() + ARCHIVE_MS;
  }

  /** Returns the next rows of a kind, and whether it may have more. */
  async #pick(
    kind: string,
    priorities: number[],
    lanes: Queue["lanes"],
    { count, bytes }: { count: number; bytes: number },
  ): Promise<[string[], boolean]> {
    const ids: string[] = [];
    for (const priority of priorities) {
      if (ids.length >= count) break;
      const rows = await this.#table.pick(kind, priority, lanes.get(priority) ?? "", count - ids.length);
      for (const row of rows) {
        ids.push(row.id);
        lanes.set(priority, row.lane);
        if ((bytes -= row.bytes) <= 0) return [ids, true];
      }
      // Lower priorities wait while a lane has more rows.
      if (rows.some((row) => row.fills_quota)) return [ids, true];
    }
    return [ids, ids.length >= count];
  }

  #pause(kind: string, rejection: Rejection): void {
    const turnAt = performance.now() + (rejection.isDenied ? DENIED_MS : REPORT_MS);
    Object.assign(this.#queues.get(kind) ?? {}, { rejection, turnAt });
    this.#log("warning", `the outbox cannot submit ${kind}: ${rejection.message}`);
  }

  async #forwardCancellations(): Promise<void> {
    const rows = await this.#table.cancelling();
    const [states, isComplete] = await this.#delivery.outcomes(rows.map(({ id, task_id }) => task_id ?? id));
    const isUnknown = (id: string): boolean => (states.has(id) ? states.get(id) === "unknown" : !isComplete);
    await this.#recover(rows.filter(({ id, task_id }) => !task_id && isUnknown(id)));
    const tasks: Record<string, string> = {};
    const missing: Cancelling[] = [];
    const start = performance.now();
    for (const row of rows.sort((a, b) => Number(!a.task_id) - Number(!b.task_id))) {
      const { id, task_id, age_ms } = row;
      const task = task_id ?? id;
      if (!states.has(task)) {
        await this.#holdLease();
        try {
          await this.#connection.send({ method: "POST", path: `/v1/tasks/${task}/cancel`, body: "{}" });
        } catch (error) {
          const { status = 0, message } = error as RequestError;
          if (![403, 404, 409, 504].includes(status)) throw error;
          if (status === 403) {
            this.#log("warning", `the outbox cannot cancel a task: ${message}`);
            this.#cancelAt = performance.now() + DENIED_MS;
            continue;
          }
          if (status === 504 || (status === 404 && !isComplete)) {
            // Only the archive can tell whether the task has existed.
            this.#cancelAt = performance.now() + ARCHIVE_MS;
            if (performance.now() > start + REQUEST_MS) break;
            continue;
          }
        }
      }
      if (task_id || states.get(task) !== "unknown") tasks[id] = task;
      else if (age_ms > IN_FLIGHT_MS && this.#missing.has(id)) missing.push(row);
    }
    await this.#table.markCancelled(tasks);
    await this.#delivery.settle(missing, this.#missing);
  }

  /** Checks whether rows were merged: immediately, and again when no submission can arrive any more. */
  async #recover(rows: Cancelling[]): Promise<void> {
    const [missing, kinds] = [new Map<string, string | null>(), new Map<string, string[]>()];
    for (const { id, kind, age_ms } of rows) {
      const reason = this.#missing.get(id);
      if (age_ms <= IN_FLIGHT_MS && reason !== undefined) missing.set(id, reason);
      else if (!kinds.get(kind)?.push(id)) kinds.set(kind, [id]);
    }
    this.#missing = missing;
    for (const [kind, ids] of kinds) {
      try {
        for (const [id, reason] of await this.#delivery.recover(kind, ids)) missing.set(id, reason);
      } catch (error) {
        const { status, message } = error as RequestError;
        if (status !== 403) throw error;
        this.#log("warning", `the outbox cannot cancel a task: ${message}`);
        this.#cancelAt = performance.now() + DENIED_MS;
      }
    }
  }

  /** Reports to the cluster. Returns the backlog of the permitted `kinds`, if the cluster provides it. */
  async #sync(kinds: string[]): Promise<Map<string, number> | undefined> {
    const response = await this.#exchange(kinds);
    return response?.backlog && new Map(Object.entries(response.backlog));
  }

  #exchange(kinds: string[]): Promise<RelayResponse | undefined> {
    this.#reportAt = performance.now() + REPORT_MS;
    // Release 0.3 rejects a session without a work grant.
    return this.#connection.call<RelayResponse>(this.#syncRequest(kinds, false)).catch(ignoring(400, 403));
  }

  async #backlogsOfOldCluster(kinds: string[]): Promise<Map<string, number>> {
    const backlogs = new Map(kinds.map((kind) => [kind, 0]));
    if (kinds.length === 0) return backlogs;
    const views = await this.#connection
      .call<{ kinds?: { kind: string; queued: number; deferred: number }[] }>({
        method: "GET",
        path: "/v1/workers",
      })
      .catch(ignoring(403));
    for (const { kind, queued, deferred } of views?.kinds ?? []) backlogs.set(kind, queued + deferred);
    return backlogs;
  }

  #syncRequest(kinds: string[], leaving: boolean): { method: "POST"; path: string; body: string } {
    const relay = { ...this.#report, outbox: clip(this.#table.database.name, 128), kinds };
    const problems = leaving ? [] : this.#problems();
    const body = JSON.stringify({
      seq: ++this.#seq,
      name: this.#name,
      kinds: [],
      slots: 0,
      leaving,
      problems,
      relay,
    });
    return { method: "POST", path: `/v1/workers/${this.#session}/sync`, body };
  }

  async #leave(): Promise<void> {
    if (this.#seq === 0) return;
    await this.#connection.send(this.#syncRequest([], true), 1000).catch(() => undefined);
    this.#session = randomUUID().replaceAll("-", "");
    this.#seq = 0;
  }

  #problems(): string[] {
    const problems = [...this.#queues].flatMap(([kind, { rejection }]) =>
      rejection ? `the outbox cannot submit ${kind}: ${rejection.message}` : [],
    );
    return [this.#error ?? [], problems.slice(0, 7)].flat().map((problem) => clip(problem, 512));
  }

  /** Logs a message, unless a similar one was logged recently. */
  #log(level: "info" | "warning", message: string): void {
    const [now, key] = [performance.now(), message.replace(/\P{L}/gu, "")];
    for (const [other, until] of this.#logged) if (until <= now) this.#logged.delete(other);
    if (this.#logged.has(key)) return;
    this.#logged.set(key, now + LOG_MS);
    this.#write(level, message);
  }
}

function ignoring(...statuses: number[]): (error: RequestError) => undefined {
  return (error) => {
    if (!statuses.includes(error.status ?? 0)) throw error;
    return undefined;
  };
}
