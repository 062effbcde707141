// The entry point of a process that reports the problem on its standard input for a relay that is exiting.

import { text } from "node:stream/consumers";

import { Connection } from "../client/connection.js";
import { resolveSettings } from "../client/settings.js";
import { messageOf } from "../errors.js";
import { reportFailure } from "../outbox/session.js";
import * as sql from "../outbox/sql.js";

const [, , target = "", name = ""] = process.argv;
try {
  // Without the app, only the environment can name the cluster.
  const connection = new Connection({ ...resolveSettings({}), requestTimeoutMs: sql.number("request_ms") });
  await reportFailure(connection, name, `app:${target}`, await text(process.stdin));
} catch (error) {
  console.error(`warning: cannot report the relay's failure to the cluster: ${messageOf(error)}`);
}
