// Observes the output of a handler process. Node.js has no common logging interface, but most loggers use the standard streams.

import { channel } from "node:diagnostics_channel";
import { stripVTControlCharacters } from "node:util";

import { LOG_BYTES_MAX } from "../protocol.js";

/** pino writes to file descriptors and threads directly, but publishes each record here. */
const PINO = channel("tracing:pino_asJson:end");

/** Calls `receive` with the end of each write, in the asynchronous context of the writer. */
export function captureOutput(receive: (text: string) => void): void {
  const capture = (chunk: unknown): void => {
    const text = chunk instanceof Uint8Array ? Buffer.from(chunk.subarray(-LOG_BYTES_MAX)).toString() : chunk;
    if (typeof text === "string") receive(stripVTControlCharacters(text.slice(-LOG_BYTES_MAX)));
  };
  let lastRecord: unknown;
  PINO.subscribe((message) => capture((lastRecord = (message as { result?: unknown }).result)));
  for (const stream of [process.stdout, process.stderr]) {
    const { write } = stream;
    stream.write = (...args: unknown[]): boolean => {
      // The destination of pino can also be a standard stream.
      if (args[0] !== lastRecord) capture(args[0]);
      return Reflect.apply(write, stream, args) as boolean;
    };
  }
}
