// Creates an outbox in PostgreSQL with the TypeScript SDK of release 5, adds a row for the app `ledger`, and prints its ID.

import pg from "pg";
import { App, Outbox } from "taskd-worker";

const app = new App(process.env.SUITE_APP);
const pool = new pg.Pool({ connectionString: process.env.SUITE_DATABASE });
const outbox = new Outbox(app, pool);
const note = app.task("note", { retries: 2, priority: 3, fair: (value) => value }, (value) => value);

await outbox.createTable();
const client = await pool.connect();
await client.query("BEGIN");
console.log((await outbox.add(client, note.using({ key: "k", delay: "1ms" }).step("kept"))).id);
await client.query("COMMIT");
client.release();
await pool.end();
