// Messages between the supervisor and a handler process, as lines of JSON. The two events of a typical attempt have a shorter form.
//
// Node's own IPC channel is not used: it queues messages while the event loop is blocked, and applications can write to it.

import type { Readable } from "node:stream";

import type { Channel, Outcome, Report, Start, StopReason } from "../protocol.js";
import type { Description } from "../runtime.js";
import type { Incident } from "../sentry.js";
import type { LostSpan } from "../span.js";

/** The file descriptors of a handler process. */
export const FD = { commands: 3, events: 4, lifeline: 5 };

/** The interval at which a handler process reports that its event loop is not blocked. */
export const HEARTBEAT_MS = 1000;

export type Command =
  | { type: "start"; starts: Start[] }
  | { type: "abort"; key: string; reason: StopReason }
  | { type: "incident"; incident: Incident }
  | { type: "spans"; spans: LostSpan[] }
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

/** The argument by which a handler process learns that its supervisor uploads values and sends output. */
export const UPLOADS = "uploads";

export type TransferEvent =
  | { type: "download"; key: string; isRunning: boolean }
  /** A large text of the outcome that follows, with its position in `textsOf`. */
  | { type: "value"; key: string; position: number; content: Buffer };

/** Text for the cluster. */
export interface OutputEvent {
  type: "output";
  key: string;
  channel: Channel;
  text: string;
  /** The number of bytes that were dropped before the text. */
  skipped?: number | undefined;
}

export type Event =
  | TransferEvent
  | OutputEvent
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

/** The line of a value. Its content follows as raw bytes, which the supervisor copies only once. */
interface ValueHeader {
  type: "value";
  key: string;
  position: number;
  bytes: number;
}

/** An event as it is written. */
export type Line = Exclude<Event, { type: "value" }> | ValueHeader;

const NEWLINE = 0x0a;

/**
 * Returns `+KEY` for a start, `=KEY RESULT` for a success, and otherwise JSON. A result is JSON text without
 * line breaks.
 */
export function formatEvent(event: Line): string {
  if (event.type === "started") return `+${event.key}\n`;
  if (event.type === "end" && event.outcome.outcome === "succeeded" && !event.outcome.decision)
    return `=${event.key} ${event.outcome.result ?? ""}\n`;
  return `${JSON.stringify(event)}\n`;
}

export function parseEvent(line: string): Line {
  if (line[0] === "+") return { type: "started", key: line.slice(1) };
  if (line[0] !== "=") return JSON.parse(line) as Line;
  const space = line.indexOf(" ");
  const result = line.slice(space + 1) || undefined;
  return { type: "end", key: line.slice(1, space), outcome: { outcome: "succeeded", result } };
}

export function readEvents(stream: Readable, receive: (event: Event) => void): void {
  /** The beginning of the current line. */
  let pieces: Buffer[] = [];
  let value: { header: ValueHeader; content: Buffer; length: number } | undefined;

  /** Consumes the rest of a line or a value, or else of the chunk. Returns the offset that follows. */
  function consume(chunk: Buffer, offset: number): number {
    if (value) {
      const { header, content } = value;
      const copied = chunk.copy(content, value.length, offset);
      value.length += copied;
      if (value.length === content.length) {
        value = undefined;
        receive({ type: "value", key: header.key, position: header.position, content });
      }
      return offset + copied;
    }
    const end = chunk.indexOf(NEWLINE, offset);
    if (end < 0) {
      pieces.push(chunk.subarray(offset));
      return chunk.length;
    }
    let text: string;
    if (pieces.length === 0) text = chunk.toString("utf8", offset, end);
    else text = Buffer.concat([...pieces, chunk.subarray(offset, end)]).toString();
    pieces = [];
    const line = parseEvent(text);
    if (line.type === "value") value = { header: line, content: Buffer.allocUnsafe(line.bytes), length: 0 };
    else receive(line);
    return end + 1;
  }

  stream.on("data", (chunk: Buffer) => {
    for (let offset = 0; offset < chunk.length;) offset = consume(chunk, offset);
  });
}

export function readMessages<T>(stream: Readable, receive: (message: T) => void): void {
  let partial = "";
  stream.setEncoding("utf8").on("data", (chunk: string) => {
    const lines = chunk.split("\n");
    lines[0] = partial + lines[0];
    partial = lines.pop() ?? "";
    for (const line of lines) receive(JSON.parse(line) as T);
  });
}
