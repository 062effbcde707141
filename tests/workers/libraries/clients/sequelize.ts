import { Sequelize } from "sequelize";

const sequelize = new Sequelize(`${process.env.DATABASE_URL}`, { logging: false });
sequelize.define("invoice", {});
// The synchronization must leave the outbox's tables unchanged.
await sequelize.sync({ alter: true });

export const close = () => sequelize.close();
