import { CamelCasePlugin, Kysely, PostgresDialect } from "kysely";
import pg from "pg";

const dialect = new PostgresDialect({ pool: new pg.Pool({ connectionString: process.env.DATABASE_URL }) });
const db = new Kysely<object>({ dialect, plugins: [new CamelCasePlugin()] });

export const close = () => db.destroy();
