// Finds the worker threads that may still be working for an attempt.
//
// The work of a thread cannot be observed, and a pool can dispatch it from any context. However, a pool must keep the process alive
// while it has work, by referencing a thread or a port. Idle pools, loaders and log transports do not. Threads that a preloaded
// module has created are found through their ports, or when they are used.

import { MessagePort, Worker } from "node:worker_threads";

import { currentWork, type Work } from "./work.js";

export class Threads {
  /** The running threads and the busy ports, each with the attempts that created it or sent it a message. */
  readonly #users = new Map<Worker | MessagePort, WeakSet<Work>>();
  readonly #unreferenced = new WeakSet<Worker>();

  constructor() {
    process.on("worker", (thread) => this.#useThread(thread, currentWork()));
    observe(Worker.prototype, "postMessage", (thread) => this.#useThread(thread, currentWork()));
    // A Worker has no `hasRef`.
    observe(Worker.prototype, "ref", (thread) => {
      this.#unreferenced.delete(thread);
      this.#useThread(thread);
    });
    observe(Worker.prototype, "unref", (thread) => this.#unreferenced.add(thread));
    observe(MessagePort.prototype, "postMessage", (port) => {
      // Node.js uses ports without listeners to clone values.
      if (port.listenerCount("message") > 0) this.#use(port, "close", currentWork());
    });
    observe(MessagePort.prototype, "unref", (port) => {
      if (this.#users.has(port)) this.#users.set(port, new WeakSet());
    });
  }

  mayRun(work: Work): boolean {
    for (const [target, users] of this.#users)
      if (users.has(work) || (target instanceof Worker && !this.#unreferenced.has(target))) return true;
    return process.getActiveResourcesInfo().includes("MessagePort");
  }

  #useThread(thread: Worker, work?: Work): void {
    const hasExited = thread.threadId === -1;
    // With a loader such as tsx, every `import()` sends a message to an internal thread.
    if (!hasExited && thread.constructor.name !== "InternalWorker") this.#use(thread, "exit", work);
  }

  #use(target: Worker | MessagePort, lastEvent: string, work: Work | undefined): void {
    if (!this.#users.has(target)) {
      this.#users.set(target, new WeakSet());
      target.once(lastEvent, () => this.#users.delete(target));
    }
    if (work) this.#users.get(target)?.add(work);
  }
}

/** True during an observed call. The methods of a thread call those of its port, which must not count separately. */
let isObserving = false;

function observe<T extends Worker | MessagePort>(
  prototype: T,
  method: "postMessage" | "ref" | "unref",
  observer: (target: T) => void,
): void {
  const original = prototype[method];
  Reflect.set(prototype, method, function (this: T, ...args: unknown[]): unknown {
    if (isObserving) return Reflect.apply(original, this, args);
    isObserving = true;
    try {
      observer(this);
      return Reflect.apply(original, this, args);
    } finally {
      isObserving = false;
    }
  });
}
