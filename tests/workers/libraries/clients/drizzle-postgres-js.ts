import { drizzle } from "drizzle-orm/postgres-js";

const db = drizzle(`${process.env.DATABASE_URL}`);

export const close = () => db.$client.end();
