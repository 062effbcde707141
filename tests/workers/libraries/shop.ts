// The app whose tasks all libraries add. `SUITE_SCHEMA` selects the schema of its outbox.

import pg from "pg";
import { App, Outbox } from "taskd-worker";

export const app = new App("shop");
export const pool = new pg.Pool({
  connectionString: process.env.DATABASE_URL,
  max: 2,
  allowExitOnIdle: true,
});
export const outbox = new Outbox(app, pool, { schema: process.env.SUITE_SCHEMA });

export const echo = app.task("echo", (text: string) => text);
