// Follows the stream of a task that may still be a row of an outbox.

import { setTimeout as sleep } from "node:timers/promises";

import { isFinal } from "../backend.js";
import { ResultExpired } from "../errors.js";
import { createEvent, type Follow, type StreamSink, type StreamSource } from "../stream.js";
import { backoffMs } from "../time.js";

const POLL_MS_MIN = 50;
const POLL_MS_MAX = 1000;
/** The cursor of a row that has finished without a task. */
const ROW_CURSOR = "outbox";

/** Returns the ID and the state of a row, or of the task that it has become. Rejects if there is neither. */
type Locate = (id: string, signal: AbortSignal) => Promise<{ id: string; state: string }>;

/** Extends `follow`, which reports a task that the cluster does not know with `ResultExpired`. */
export function followRows(follow: Follow, locate: Locate): Follow {
  return (id, cursor, sink) => {
    const closed = new AbortController();
    const { signal } = closed;
    let after = cursor === ROW_CURSOR ? undefined : cursor;
    let misses = 0;
    let finalState: string | undefined;
    let source: StreamSource | undefined;

    async function retry(): Promise<void> {
      // The cluster was queried after the state was read, so this is not a task that has just finished.
      if (finalState)
        return sink.push(createEvent({ type: "end", cursor: ROW_CURSOR, task: id, state: finalState }));
      await sleep(backoffMs(++misses, POLL_MS_MIN, POLL_MS_MAX), undefined, { signal });
      const found = await locate(id, signal);
      if (signal.aborted) return;
      if (isFinal(found.state)) finalState = found.state;
      // With `key` or `unique`, the task has another ID than its row.
      source = follow(found.id, after, inner);
      source.pull();
    }

    const inner: StreamSink = {
      get isFull() {
        return sink.isFull;
      },
      get isWaiting() {
        return sink.isWaiting;
      },
      push(event) {
        after = event.cursor;
        sink.push(event);
      },
      fail(error) {
        if (!(error instanceof ResultExpired)) return sink.fail(error);
        source?.close();
        source = undefined;
        retry().catch((cause: unknown) => sink.fail(cause));
      },
    };
    source = follow(id, after, inner);
    return {
      pull: () => source?.pull(),
      close() {
        closed.abort();
        source?.close();
      },
    };
  };
}
