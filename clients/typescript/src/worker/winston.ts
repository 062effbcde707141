// Attributes the records of winston to the attempts that have logged them.
//
// A logger is a stream. While one of its transports is slow, such as a file, it queues the records of all
// attempts, and later prints them in the asynchronous context of any one of them.

import { createRequire } from "node:module";

import { currentWork, type Work, wrap } from "./work.js";

const LOGGER_FILE = /[\\/]winston[\\/](lib|dist)[\\/]winston[\\/]logger\.js$/;

/** Observes the loaded copies of winston. Returns a function that identifies the attempt that is printing. */
export function followWinston(): () => Work | undefined {
  const authors = new WeakMap<object, Work | undefined>();
  /** Set while a logger processes a record. */
  let processed: { author: Work | undefined } | undefined;
  const currentWriter = (): Work | undefined => (processed ? processed.author : currentWork());

  function remember(_: object, call: () => unknown, [record]: unknown[]): unknown {
    if (typeof record === "object" && record !== null) authors.set(record, currentWriter());
    return call();
  }

  function restore(record: unknown, call: () => unknown): unknown {
    const outer = processed;
    processed = { author: authors.get(record as object) };
    try {
      return call();
    } finally {
      processed = outer;
    }
  }

  for (const [file, module] of Object.entries(createRequire(import.meta.url).cache)) {
    const logger =
      LOGGER_FILE.test(file) && (module?.exports as { prototype?: object } | undefined)?.prototype;
    if (!logger || !("_transform" in logger)) continue;
    wrap(logger, "write", remember);
    wrap(logger, "_transform", (_, call, [record]) => restore(record, call));
    // A format can replace the record.
    wrap(logger, "push", remember);
    wrap(logger, "emit", (_, call, [event, record]) => (event === "data" ? restore(record, call) : call()));
  }
  return currentWriter;
}
