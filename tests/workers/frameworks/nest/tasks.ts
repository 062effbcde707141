// The tasks of a NestJS application that is compiled to CommonJS. Each handler process has its own application context.

import type { INestApplicationContext } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import superjson from "superjson";
import { App, Fail } from "taskd-worker";

import { Ledger, LedgerModule, type Order, RELEASE } from "./ledger";

export const app = new App("shop", { codec: superjson, captureLogs: true });

let nest: INestApplicationContext;
app.onStartup(async () => {
  nest = await NestFactory.createApplicationContext(LedgerModule);
});
app.onShutdown(() => nest.close());

const pay = app.task("pay", { retries: 100, retryBackoffMax: "1s" }, (order: Order) =>
  nest.get(Ledger).pay(order, () => {
    if (order.number % 5 === 0) throw new Fail("the card was declined");
  }),
);

export const tasks: Record<string, typeof pay> = { pay };

if (RELEASE >= 2) tasks.refund = app.task("refund", (order: Order) => nest.get(Ledger).refund(order));
