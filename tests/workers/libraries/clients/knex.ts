import createKnex from "knex";

const knex = createKnex({ client: "pg", connection: process.env.DATABASE_URL });

export const close = () => knex.destroy();
