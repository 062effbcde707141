// Finds the worker threads that may still be working for an attempt.
//
// The work of a thread cannot be observed, but its handover can: the creation of the thread, a message, or a signal in shared memory.
// Threads that a preloaded module has created are found when they are used.

import { subscribe } from "node:diagnostics_channel";
import { MessagePort, Worker } from "node:worker_threads";

import { currentWork, type Finish, isFollowing, observe, type Work, wrap } from "./work.js";

/** The method that delivers a message to the listeners of a port. Adding a listener instead would keep the port referenced. */
const DISPATCH = Symbol.for("nodejs.internal.kHybridDispatch");
/** pino only passes log records through shared memory, and these pools only announce their messages. */
const HARMLESS_SIGNAL = /thread-?stream|piscina|tinypool/i;

/** The traffic of a thread or a port. */
class Channel {
  creator: Work | undefined;
  sent = 0;
  responses = 0;
  /** The number of each attempt's last message. */
  readonly users = new WeakMap<Work, number>();
}

export class Threads {
  readonly #channels = new Map<Worker | MessagePort, Channel>();
  /** A Worker has no `hasRef`. */
  readonly #unreferenced = new WeakSet<Worker>();
  readonly #signalers = new WeakSet<Work>();
  readonly #isHarmless = new WeakMap<object, boolean>();
  /** True while a response is delivered. A pool then sends its next job, in the context of an unrelated attempt. */
  #isDelivering = false;

  constructor() {
    subscribe("worker_threads", (message) => {
      const channel = this.#open((message as { worker: Worker }).worker);
      if (channel) channel.creator = currentWork();
    });
    observeOutermost(Worker.prototype, "postMessage", (thread) => this.#send(thread));
    observeOutermost(Worker.prototype, "ref", (thread) => {
      this.#unreferenced.delete(thread);
      this.#open(thread);
    });
    observeOutermost(Worker.prototype, "unref", (thread) => this.#unreferenced.add(thread));
    observeOutermost(MessagePort.prototype, "postMessage", (port) => {
      // Node.js uses ports without listeners to clone values.
      if (port.listenerCount("message") > 0) this.#send(port);
    });
    // A pool must keep the process alive while it has work, so this shows that the thread is idle.
    observeOutermost(MessagePort.prototype, "unref", (port) => {
      if (this.#channels.has(port)) this.#channels.set(port, new Channel());
    });
    wrap(Worker.prototype, "emit", (thread, call, [type]) => this.#deliver(thread, type, call));
    wrap(MessagePort.prototype, DISPATCH, (port, call, [, type]) => this.#deliver(port, type, call));
    for (const method of ["notify", "store"]) observe(Atomics, method, (cells) => this.#signal(cells));
  }

  /** `hasJobs` is true if a pool may have queued a job of the attempt, which any of its threads can receive. */
  mayRun(work: Work, finish: Finish, hasJobs: boolean): boolean {
    // A successful attempt may have started or woken a permanent helper.
    const hasFailed = finish !== "returned";
    if (hasFailed && this.#signalers.has(work)) return true;
    for (const [target, { creator, sent, responses, users }] of this.#channels) {
      const isThread = target instanceof Worker;
      const keepsAlive = isThread && !this.#unreferenced.has(target);
      if (creator === work ? hasFailed : keepsAlive && finish === "stopped") return true;
      // A response may only report progress, so it suffices only if the handler was satisfied.
      if ((users.get(work) ?? 0) > (hasFailed ? 0 : responses)) return true;
      if (hasJobs && sent > responses && (isThread || hasReferencedPort())) return true;
    }
    return finish === "stopped" && hasReferencedPort();
  }

  #open(target: Worker | MessagePort): Channel | undefined {
    const isThread = target instanceof Worker;
    // With a loader such as tsx, every `import()` sends a message to an internal thread.
    if (isThread && (target.threadId === -1 || target.constructor.name === "InternalWorker"))
      return undefined;
    if (!this.#channels.has(target)) {
      this.#channels.set(target, new Channel());
      target.once(isThread ? "exit" : "close", () => this.#channels.delete(target));
    }
    return this.#channels.get(target);
  }

  #send(target: Worker | MessagePort): void {
    const channel = this.#open(target);
    // Messages during startup are settings, which need no response.
    if (!channel || !isFollowing()) return;
    channel.sent++;
    const work = this.#isDelivering ? undefined : currentWork();
    if (work) channel.users.set(work, channel.sent);
  }

  #deliver(target: Worker | MessagePort, type: unknown, call: () => unknown): unknown {
    const channel = type === "message" ? this.#channels.get(target) : undefined;
    if (!channel) return call();
    channel.responses = Math.min(channel.responses + 1, channel.sent);
    this.#isDelivering = true;
    try {
      return call();
    } finally {
      this.#isDelivering = false;
    }
  }

  #signal(cells: unknown): void {
    if (!ArrayBuffer.isView(cells)) return;
    // The first lines are the message, this method and its two wrappers.
    if (!this.#isHarmless.has(cells))
      this.#isHarmless.set(
        cells,
        HARMLESS_SIGNAL.test(String(new Error().stack).split("\n").slice(4).join()),
      );
    const work = this.#isHarmless.get(cells) ? undefined : currentWork();
    if (work) this.#signalers.add(work);
  }
}

function hasReferencedPort(): boolean {
  return process.getActiveResourcesInfo().includes("MessagePort");
}

/** True during an observed call. The methods of a thread call those of its port, which must not count separately. */
let isObserving = false;

function observeOutermost<T extends object>(
  prototype: T,
  method: string,
  observer: (target: T) => void,
): void {
  wrap(prototype, method, (target, call) => {
    if (isObserving) return call();
    isObserving = true;
    try {
      observer(target);
      return call();
    } finally {
      isObserving = false;
    }
  });
}
