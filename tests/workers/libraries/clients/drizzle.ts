import { drizzle } from "drizzle-orm/node-postgres";

const db = drizzle(`${process.env.DATABASE_URL}`);

export const close = () => db.$client.end();
