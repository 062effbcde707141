// The memory that the main thread of a handler process shares with its watchdog, which can use it even during a native call.

/** Twice the number of started attempts. The lowest bit is set once the process is closed. */
const STARTS = 0;
const RUNNING = 1;

/** The watchdog's response to a probe. */
export interface Snapshot {
  /**
   * The ticket of the attempt whose code is running, which may have finished, or 0 if it is unknown. It is known until a handler
   * first yields, during a synchronous command, and after `identify`. Following every callback would slow down promises.
   */
  running: number;
  /** The ticket of the last attempt that can start. Only set by the probe that closed the process. */
  last?: number;
}

/** Returns the number by which both processes identify the nth attempt that started. It wraps around. */
export function ticketOf(nth: number): number {
  return (2 * nth) | 0;
}

export class Activity {
  readonly #cells: Int32Array;

  constructor(readonly buffer = new SharedArrayBuffer(8)) {
    this.#cells = new Int32Array(buffer);
  }

  /** Returns the ticket for starting an attempt, unless the process is closed. */
  admit(): number | undefined {
    const previous = Atomics.add(this.#cells, STARTS, 2);
    return previous & 1 ? undefined : (previous + 2) | 0;
  }

  /** Prevents further starts. The first call returns the last ticket. */
  close(): number | undefined {
    const previous = Atomics.or(this.#cells, STARTS, 1);
    return previous & 1 ? undefined : previous;
  }

  get running(): number {
    return Atomics.load(this.#cells, RUNNING);
  }

  set running(ticket: number) {
    this.#cells[RUNNING] = ticket;
  }
}
