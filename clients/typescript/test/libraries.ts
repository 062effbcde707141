// An app that uses Sentry, pino and Piscina with their default settings. Sentry's events are printed instead of sent.

import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import * as Sentry from "@sentry/node";
import { pino } from "pino";
import { Piscina } from "piscina";
import { App, context, Retry } from "taskd-worker";

Sentry.init({
  dsn: "http://key@127.0.0.1/1",
  transport: () => ({ send: async () => ({}), flush: async () => true }),
  beforeSend({ exception, user, tags }) {
    console.log(`event ${String(tags?.["taskd.kind"])} ${exception?.values?.[0]?.type} ${user?.id}`);
    return null;
  },
});

const logger = pino({ transport: { target: "pino/file" } });
const threads = new Piscina({
  filename: new URL("thread.js", import.meta.url).href,
  minThreads: 1,
  maxThreads: 1,
});

export const app = new App("libraries", { captureLogs: true });
app.onStartup(() => threads.run(false));

app.task("bill", async (user: string | null) => {
  if (context().retriesLeft > 0) throw new Retry("busy", { after: 1 });
  if (user) Sentry.setUser({ id: user });
  await sleep(50);
  logger.info(`billing ${user}`);
  throw new RangeError(`no card for ${user}`);
});

app.task("render", async (offloads: boolean) => {
  if (offloads) void threads.run(true);
  await once(context().signal, "abort");
});
