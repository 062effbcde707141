// Messages between the supervisor and a handler process, as lines of JSON.
//
// Node's own IPC channel is not used: it queues messages while the event loop is blocked, and applications can write to it.

import type { Readable } from "node:stream";

import type { Outcome, Report, Start, StopReason } from "../protocol.js";
import type { Description } from "../runtime.js";
import type { Incident } from "../sentry.js";

/** The file descriptors of a handler process. */
export const FD = { commands: 3, events: 4, lifeline: 5 };

/** The interval at which a handler process reports that its event loop is not blocked. */
export const HEARTBEAT_MS = 1000;

export type Command =
  | { type: "start"; starts: Start[] }
  | { type: "abort"; key: string; reason: StopReason }
  | { type: "incident"; incident: Incident }
  | { type: "exit" };

/** A message to the watchdog: a new deadline on the lease clock, or a probe. */
export type WatchdogCommand = number | null | Probe;

/**
 * The watchdog responds to each probe with a `Snapshot`. `identify` also makes the main thread report its stack (`blocked`), and
 * `close` prevents it from starting more attempts.
 */
export type Probe = "sample" | "identify" | "close";

/** The name of the registered symbol under which the main thread provides the function that responds to a probe. */
export const PROBE = "taskd-worker.probe";

export type Event =
  | { type: "ready"; description: Description }
  | { type: "crash"; message: string; details: string }
  | { type: "retire"; reason: string }
  | { type: "blocked"; key: string | undefined; stack: string }
  | { type: "heartbeat" }
  | { type: "aborted"; key: string }
  | { type: "log"; key: string; text: string }
  | { type: "started"; key: string }
  | { type: "report"; key: string; report: Report }
  /** The handler has finished, but its `end` must wait for work that it left behind. */
  | { type: "held"; key: string; outcome: Outcome }
  | { type: "end"; key: string; outcome: Outcome };

export function readMessages<T>(stream: Readable, receive: (message: T) => void): void {
  let partial = "";
  stream.setEncoding("utf8").on("data", (chunk: string) => {
    const lines = chunk.split("\n");
    lines[0] = partial + lines[0];
    partial = lines.pop() ?? "";
    for (const line of lines) receive(JSON.parse(line) as T);
  });
}
