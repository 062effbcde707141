// Observes the output of a handler process. Node.js has no common logging interface, but most loggers use the standard streams.

import { channel } from "node:diagnostics_channel";

import { followWinston } from "./winston.js";
import type { Work } from "./work.js";
import type { Source } from "./writer.js";

/** pino writes to file descriptors and threads directly, but publishes each record here. */
const PINO = channel("tracing:pino_asJson:end");

/** Calls `receive` with each write of an attempt. */
export function captureOutput(
  receive: (work: Work, source: Source, chunk: string | Uint8Array) => void,
): void {
  const currentWriter = followWinston();
  const capture = (source: Source, chunk: unknown, encoding?: unknown): void => {
    const work = currentWriter();
    if (!work) return;
    if (chunk instanceof Uint8Array) receive(work, source, chunk);
    else if (typeof chunk === "string")
      receive(work, source, isOtherEncoding(encoding) ? Buffer.from(chunk, encoding) : chunk);
  };
  let lastRecord: unknown;
  PINO.subscribe((message) => capture("record", (lastRecord = (message as { result?: unknown }).result)));
  for (const source of ["stdout", "stderr"] as const) {
    const stream = process[source];
    const { write } = stream;
    stream.write = (...args: unknown[]): boolean => {
      // The destination of pino can also be a standard stream.
      if (args[0] !== lastRecord) capture(source, args[0], args[1]);
      return Reflect.apply(write, stream, args) as boolean;
    };
  }
}

function isOtherEncoding(encoding: unknown): encoding is BufferEncoding {
  return typeof encoding === "string" && !/^utf-?8$/i.test(encoding) && Buffer.isEncoding(encoding);
}
