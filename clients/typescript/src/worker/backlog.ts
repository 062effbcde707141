// Bounds the memory of a standard stream that is a pipe. Once the pipe is full, Node.js queues all writes
// until the event loop turns, which it never does while a handler prints in a synchronous loop.

import type { Writable } from "node:stream";

const BYTES_MAX = 8 * 1024 * 1024;
/** The approximate memory of a queued write, without its content. */
const WRITE_OVERHEAD_BYTES = 128;

type Callback = (error: null) => void;

/** Makes `stream` drop writes while too many are queued, and then report their number. */
export function boundBacklog(stream: Writable): void {
  const { write } = stream;
  /** The number of writes since the stream last made progress. */
  let queued = 0;
  let lastLength = 0;
  let dropped = 0;
  /** The callbacks of dropped writes, with their counts. The console passes the same one every time. */
  const callbacks = new Map<Callback, number>();

  function callBack(): void {
    const due = [...callbacks];
    callbacks.clear();
    for (const [callback, count] of due) for (let left = count; left > 0; left--) callback(null);
  }

  function drop(callback: unknown): void {
    if (dropped++ === 0) stream.once("drain", report);
    if (typeof callback !== "function") return;
    // With `nextTick`, a writer that only awaits its callbacks would prevent the stream from draining.
    if (callbacks.size === 0) setImmediate(callBack);
    callbacks.set(callback as Callback, (callbacks.get(callback as Callback) ?? 0) + 1);
  }

  function report(): void {
    const message = `\ntaskd-worker: dropped ${dropped} writes because this output was read too slowly\n`;
    dropped = 0;
    Reflect.apply(write, stream, [message]);
  }

  stream.write = (...args: unknown[]): boolean => {
    const length = stream.writableLength;
    if (length === 0 || length < lastLength) queued = 0;
    // An empty write with a callback waits for the earlier ones.
    const isFlush = args[0] === "" && typeof args.at(-1) === "function";
    if (!isFlush && stream.writableNeedDrain && length + queued * WRITE_OVERHEAD_BYTES > BYTES_MAX) {
      drop(args.at(-1));
      return false;
    }
    queued++;
    const hasRoom = Reflect.apply(write, stream, args) as boolean;
    lastLength = stream.writableLength;
    return hasRoom;
  };
}
