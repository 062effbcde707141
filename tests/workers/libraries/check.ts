// Commits and rolls back through one library. The suite generates `recipe.ts` from a file in `clients` and the manual's recipe.

import assert from "node:assert/strict";

import type { Handle, Outbox, OutboxExecutor } from "taskd-worker";

import { close, passTransaction, transact } from "./recipe.js";
import { app, echo, outbox, pool } from "./shop.js";

/** Text that a library could mistake for a parameter, a quotation mark or an escape. */
const TEXT = "$1 $$ ? \\? :rows ' \" \\ \0 é 😀";
/** More rows than one statement inserts. */
const BULK_ROWS = 1001;

const { SUITE_SCHEMA = "public" } = process.env;

/** Runs `body` in the recipe's transaction, with the function that the recipe passes to `add`. */
async function inTransaction(body: (execute: OutboxExecutor) => Promise<unknown>): Promise<void> {
  const add = (execute: OutboxExecutor) => body(execute);
  await transact({ add } as Pick<Outbox, "add">, echo.step(TEXT));
}

/** Returns the IDs of the committed rows that are among `handles`, in the order of their due times. */
async function committed(handles: Handle[]): Promise<string[]> {
  const statement = `SELECT id FROM "${SUITE_SCHEMA}".taskd_outbox WHERE id = ANY ($1) ORDER BY due_at`;
  const { rows } = await pool.query<{ id: string }>(statement, [handles.map(({ id }) => id)]);
  return rows.map(({ id }) => id);
}

/** Adds a row and then many. Only the first and the last are due. */
async function addRows(execute: OutboxExecutor): Promise<Handle<string>[]> {
  const later = Array.from({ length: BULK_ROWS - 1 }, () => echo.using({ delay: "30d" }).step("later"));
  const handles = [await outbox.add(execute, echo.step(TEXT))];
  handles.push(...(await outbox.addMany(execute, [...later, echo.step("last")])));
  assert.deepEqual(await committed(handles), [], "the rows are outside the transaction");
  return handles;
}

let handles: Handle<string>[] = [];

const declined = inTransaction(async (execute) => {
  handles = await addRows(execute);
  throw new Error("declined");
});
await assert.rejects(declined, /declined/);
assert.deepEqual(await committed(handles), []);

const unreturned = inTransaction((execute) =>
  outbox.add(async (statement) => void (await execute(statement)), echo.step("unreturned")),
);
await assert.rejects(unreturned, /must execute the statement and return its rows/);

await assert.rejects(
  passTransaction(outbox, echo.step("misused")),
  /or a function that executes a statement/,
);

await inTransaction(async (execute) => (handles = await addRows(execute)));
const due = handles.filter((_, index) => index === 0 || index === BULK_ROWS);
const scheduled = handles.slice(1, -1);
assert.deepEqual(
  await committed(handles),
  [...due, ...scheduled].map(({ id }) => id),
);
assert.equal((await scheduled[0].status()).state, "scheduled");
assert.deepEqual(await app.results(due, { timeout: "60s" }), [TEXT, "last"]);

await close();
