// The application's tables for Drizzle Kit, which do not include the outbox.

import { integer, pgTable } from "drizzle-orm/pg-core";

export const orders = pgTable("orders", { id: integer().primaryKey() });
