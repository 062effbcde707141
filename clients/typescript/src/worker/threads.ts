// Finds the worker threads that may still be working for a stopped attempt.
//
// The work of a thread cannot be observed, and a pool can dispatch it from any context. However, a pool must keep the process alive
// while it has work, by referencing a thread or a port. Idle pools, loaders and log transports do not.

import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";

import type { Start } from "../protocol.js";

const CHECK_MS = 20;

export class Threads {
  /** Returns the attempt that the calling code belongs to. */
  current: () => Start | undefined = () => undefined;
  /** The running threads, each with the attempts that created it or sent it a message. */
  readonly #users = new Map<Worker, WeakSet<Start>>();
  readonly #unreferenced = new WeakSet<Worker>();

  constructor() {
    process.on("worker", (thread) => this.#use(thread));
    observe("postMessage", (thread) => this.#use(thread));
    // A Worker has no `hasRef`.
    observe("ref", (thread) => this.#unreferenced.delete(thread));
    observe("unref", (thread) => this.#unreferenced.add(thread));
  }

  /** Resolves when no thread can be working for the attempt. The supervisor kills the process if this exceeds the grace period. */
  async stopped(start: Start): Promise<void> {
    // The `worker` event of a thread that was just created is still pending.
    await sleep(0);
    while (this.#mayWorkFor(start)) await sleep(CHECK_MS);
  }

  #mayWorkFor(start: Start): boolean {
    for (const [thread, users] of this.#users)
      if (users.has(start) || !this.#unreferenced.has(thread)) return true;
    return this.#users.size > 0 && process.getActiveResourcesInfo().includes("MessagePort");
  }

  #use(thread: Worker): void {
    // The thread has exited.
    if (thread.threadId === -1) return;
    if (!this.#users.has(thread))
      this.#users.set(
        thread.once("exit", () => this.#users.delete(thread)),
        new WeakSet(),
      );
    const start = this.current();
    if (start) this.#users.get(thread)?.add(start);
  }
}

function observe(method: "postMessage" | "ref" | "unref", observer: (thread: Worker) => void): void {
  const original = Worker.prototype[method];
  Worker.prototype[method] = function (this: Worker, ...args: unknown[]) {
    observer(this);
    return Reflect.apply(original, this, args);
  };
}
