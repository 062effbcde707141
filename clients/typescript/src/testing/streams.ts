// The streams of test mode. They are complete, so they have no gaps.

import { Characters } from "../characters.js";
import { RequestError } from "../errors.js";
import type { Start } from "../protocol.js";
import { createEvent, type StreamEvent, type StreamSink, type StreamSource } from "../stream.js";

type Fields = Omit<Parameters<typeof createEvent>[0], "cursor">;

interface Recording {
  readonly events: StreamEvent[];
  readonly listeners: Set<() => void>;
  /** The workflow whose stream includes this one. */
  parent?: string | undefined;
}

/** @internal */
export class Recordings {
  readonly #byTask = new Map<string, Recording>();

  /** Adds the stream of a step to that of its workflow. */
  link(step: string, workflow: string): void {
    this.#open(step).parent = workflow;
  }

  /** Begins the stream of an attempt. Text after `close` is discarded. */
  begin({ attempt: { task, number }, step }: Start): { write(text: string): void; close(): void } {
    const origin = { task, attempt: number, step: step?.step };
    const characters = new Characters();
    let isAnnounced = false;
    let isClosed = false;
    const announce = (): void => {
      if (!isAnnounced) this.#append({ type: "attempt", ...origin });
      isAnnounced = true;
    };
    const append = (text: string): void => {
      if (isClosed || !text) return;
      announce();
      this.#append({ type: "text", text: Buffer.from(text).toString(), ...origin });
    };
    if (number > 1) announce();
    return {
      write: (text) => append(characters.push(text)),
      close: () => {
        append(characters.flush());
        isClosed = true;
      },
    };
  }

  end(task: string, state: string): void {
    this.#add(task, { type: "end", task, state });
  }

  /** `runUntil` runs tasks. It is called only on demand, so that a test can send a signal between events. */
  follow(
    id: string,
    after: string | undefined,
    sink: StreamSink,
    runUntil: (isDone: () => boolean) => Promise<void>,
  ): StreamSource {
    const { events, listeners } = this.#open(id);
    const last = after === undefined ? -1 : events.findIndex(({ cursor }) => cursor === after);
    if (after !== undefined && last < 0)
      return failing(
        sink,
        new RequestError(`cannot read the stream of task ${id}: the cursor is invalid`, 400),
      );
    let position = events[last]?.type === "end" ? last : last + 1;
    const deliver = (): void => {
      while (position < events.length && !sink.isFull) sink.push(events[position++] as StreamEvent);
    };
    return {
      pull: () => {
        listeners.add(deliver);
        deliver();
        if (!sink.isWaiting) return;
        const awaited = position;
        const isDone = (): boolean => position > awaited || !listeners.has(deliver);
        runUntil(isDone).catch((error: unknown) => sink.fail(error));
      },
      close: () => listeners.delete(deliver),
    };
  }

  #append(fields: Fields): void {
    for (let id: string | undefined = fields.task; id; id = this.#open(id).parent) this.#add(id, fields);
  }

  #add(id: string, fields: Fields): void {
    const { events, listeners } = this.#open(id);
    events.push(createEvent({ ...fields, cursor: `${id}-${events.length}` }));
    for (const listener of listeners) listener();
  }

  #open(id: string): Recording {
    const recording = this.#byTask.get(id) ?? { events: [], listeners: new Set() };
    this.#byTask.set(id, recording);
    return recording;
  }
}

/** @internal */
export function failing(sink: StreamSink, error: Error): StreamSource {
  return { pull: () => sink.fail(error), close: () => undefined };
}
