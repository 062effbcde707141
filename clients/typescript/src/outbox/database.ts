// Runs statements on the outbox's own connections. Each statement is one message and one transaction. No session state or
// prepared statement is used, which suits PgBouncer, and a frozen process cannot hold a lock.

import { messageOf, RequestError } from "../errors.js";
import { shorten } from "../json.js";
import { startTimer } from "../time.js";
import * as sql from "./sql.js";

export const TIMEOUT_MS = sql.number("statement_ms");

/** A client of node-postgres. */
export interface DatabaseClient {
  query(text: string, values?: unknown[]): Promise<unknown>;
  /** Distinguishes a client from a pool and its wrappers, which have no transaction. */
  escapeLiteral(text: string): string;
}

/** A pool of node-postgres. */
export interface DatabasePool {
  readonly totalCount: number;
  connect(): Promise<DatabaseClient>;
}

interface PoolSettings {
  Client: new (options: unknown) => PooledClient;
  options: unknown;
}

interface PooledClient extends DatabaseClient {
  host?: string;
  port?: number;
  database?: string;
  on(event: "error", listener: () => void): void;
  off(event: "error", listener: () => void): void;
  /** Returns the client to its pool, or closes it. */
  release(close?: boolean): void;
}

/** A statement failed or timed out. It may have taken effect. */
export class DatabaseError extends RequestError {}

/** Without a listener, the loss of a connection would end the process. The next statement reports it. */
const ignore = (): void => undefined;

/** Returns true for a driver's error other than the server's rejection of a statement. */
function isDisconnection(error: unknown): boolean {
  const { severity, code = "" } = (error ?? {}) as { severity?: string; code?: string };
  return !(error instanceof DatabaseError) && (severity === undefined || /^(08|57P)/.test(code));
}

function addressOf({ host, port, database }: PooledClient): string {
  return `${host}:${port}/${database}`;
}

/** Returns the address to which a pool would connect, unless its settings are malformed. */
function configuredAddress(pool: DatabasePool): string | undefined {
  const { Client, options } = pool as DatabasePool & PoolSettings;
  try {
    const address = addressOf(new Client(options));
    // The parts of a malformed URL can contain its password.
    return /^[\w./-]+:\d+\/[\w.-]+$/.test(address) ? address : undefined;
  } catch {
    // The first statement reports the error.
    return undefined;
  }
}

export class Database {
  /** The address of the database, without credentials. It is exact once a connection has succeeded. */
  name: string;
  readonly #pool: DatabasePool;
  #isOwner = false;
  #held: PooledClient | undefined;

  /** `name` applies while the address is unknown. */
  constructor(pool: DatabasePool, name: string) {
    this.name = name;
    this.#pool = pool;
  }

  /** Takes control of the pool, in a process that runs no other code of the application. */
  takeOver(): void {
    const pool = this.#pool as Partial<Pick<PooledClient, "on">> & { options?: Record<string, unknown> };
    this.#isOwner = true;
    this.name = configuredAddress(this.#pool) ?? this.name;
    pool.on?.("error", ignore);
    if (!pool.options) return;
    // Connections that hang would otherwise fill the pool permanently.
    pool.options.connectionTimeoutMillis ||= TIMEOUT_MS;
    // A large document is read beside the other statements.
    if (pool.options.max === 1) pool.options.max = 2;
  }

  disconnect(): void {
    this.#held?.release(true);
    this.#held = undefined;
  }

  /**
   * Returns the rows of a statement, which must be safe to repeat. With a longer timeout than the default, it can scan the table.
   */
  async run<T>(statement: string, timeoutMs = TIMEOUT_MS): Promise<T[]> {
    const deadline = performance.now() + timeoutMs;
    let cancelTimer = ignore;
    const expired = new Promise<never>((_, reject) => {
      const message = `no response from the database within ${(timeoutMs / 1000).toFixed(1)} s`;
      cancelTimer = startTimer(timeoutMs, () => reject(new DatabaseError(message)));
    });
    let client = this.#held;
    const wasIdle = client !== undefined;
    this.#held = undefined;
    try {
      client ??= await this.#connect(expired);
      const timeout = Math.max(Math.round((deadline - performance.now()) * 0.9), 1);
      const settings =
        sql.constant("settings").replace(":timeout", String(timeout)) +
        (timeoutMs <= TIMEOUT_MS ? sql.constant("use_indexes") : "");
      const results = (await Promise.race([client.query(settings + statement), expired])) as { rows: T[] }[];
      if (this.#isOwner) {
        // An overlapping statement may have left its connection.
        this.disconnect();
        this.#held = client;
      } else {
        client.off("error", ignore);
        client.release();
      }
      return results.at(-1)?.rows ?? [];
    } catch (error) {
      client?.release(true);
      const remainingMs = deadline - performance.now();
      // The connection may have been closed while it was idle.
      if (wasIdle && remainingMs > 0 && isDisconnection(error)) return this.run(statement, remainingMs);
      const isMissing = (error as { code?: string } | undefined)?.code === "42P01";
      const hint = isMissing ? "; create it with a migration or with createTable()" : "";
      throw new DatabaseError(`cannot use the outbox: ${shorten(messageOf(error), 400)}${hint}`);
    } finally {
      cancelTimer();
    }
  }

  async #connect(expired: Promise<never>): Promise<PooledClient> {
    const connecting = this.#pool.connect() as Promise<PooledClient>;
    const client = await Promise.race([connecting, expired]).catch((error: unknown) => {
      connecting.then((late) => late.release(), ignore);
      throw error;
    });
    client.on("error", ignore);
    this.name = addressOf(client);
    return client;
  }
}
