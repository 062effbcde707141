// A minimal wrapper with a tagged template, which replaces the libraries where they are not installed.

import pg from "pg";

const client = new pg.Client({ connectionString: process.env.DATABASE_URL });
await client.connect();

const tx = {
  sql: (strings: TemplateStringsArray, ...values: unknown[]) =>
    client.query(
      strings.reduce((text, part, index) => `${text}$${index}${part}`),
      values,
    ),
};

export async function transaction(body: (transaction: typeof tx) => Promise<void>): Promise<void> {
  await client.query("BEGIN");
  try {
    await body(tx);
    await client.query("COMMIT");
  } catch (error) {
    await client.query("ROLLBACK");
    throw error;
  }
}

export const close = () => client.end();
