// Inserts rows in the application's transaction, through whichever database library it uses.

import type { DatabaseClient } from "./database.js";
import { batches } from "./rows.js";

/**
 * A function that executes a statement in the application's transaction. It resolves to the statement's rows, or to an object
 * that has them as `rows`.
 */
export type OutboxExecutor = (statement: {
  /** The SQL, with numbered placeholders such as `$1`. */
  readonly text: string;
  /** The parts of the SQL around the placeholders, as in a tagged template. */
  readonly strings: TemplateStringsArray;
  readonly values: string[];
}) => PromiseLike<unknown>;

const RECIPES = 'see "Outbox with database libraries" in the manual';

/** Throws a `TypeError` for a connection that cannot be used directly. */
export function executorOf(connection: DatabaseClient | OutboxExecutor): OutboxExecutor {
  if (typeof connection === "function") {
    // The transactions of Knex and postgres.js are functions too.
    if (!("raw" in connection || "unsafe" in connection)) return connection;
  } else if (typeof connection?.escapeLiteral === "function") {
    return ({ text, values }) => connection.query(text, values);
  }
  throw new TypeError(
    "expected the client of node-postgres that ran BEGIN (a Pool would insert the row outside your transaction), " +
      `or a function that executes a statement with your library: ${RECIPES}`,
  );
}

/** Inserts encoded rows with the statement `text`. Resolves only if the database has returned a row for each. */
export async function insert(execute: OutboxExecutor, text: string, encoded: string[]): Promise<void> {
  const parts = text.split("$1");
  const strings = Object.assign([...parts], { raw: parts });
  for (const { rows, count } of batches(encoded)) {
    const confirmed = countInserted(await execute({ text, strings, values: [rows] }));
    if (confirmed !== count) {
      throw new TypeError(
        `the insertion of ${count} outbox rows confirmed ${confirmed}, so roll back the transaction. ` +
          `The function must execute the statement and return its rows: ${RECIPES}`,
      );
    }
  }
}

function countInserted(result: unknown): number {
  const rows = Array.isArray(result) ? result : (result as { rows?: unknown } | undefined)?.rows;
  if (!Array.isArray(rows)) return 0;
  return rows.filter((row?: { inserted?: unknown }) => Number(row?.inserted) === 1).length;
}
