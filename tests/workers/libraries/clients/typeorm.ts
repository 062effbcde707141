import { DataSource, EntitySchema } from "typeorm";

const order = new EntitySchema<{ id: number }>({
  name: "orders",
  columns: { id: { type: Number, primary: true } },
});
const url = process.env.DATABASE_URL;
// The synchronization must leave the outbox's tables unchanged.
const dataSource = await new DataSource({
  type: "postgres",
  url,
  entities: [order],
  synchronize: true,
}).initialize();

export const close = () => dataSource.destroy();
