// Finds the threads that native addons start. Only Linux lists them.

import { subscribe } from "node:diagnostics_channel";
import { readdirSync } from "node:fs";
import { createRequire } from "node:module";
import type { Worker } from "node:worker_threads";

import { currentWork, type Finish, observe, type Work } from "./work.js";

export class Addons {
  #isLoaded = Object.keys(createRequire(import.meta.url).cache).some((file) => file.endsWith(".node"));
  /** The threads that existed before the first addon was loaded. */
  #initial: string[] = [];
  readonly #workerThreads = new Set<string>();
  readonly #loaders = new WeakSet<Work>();

  constructor() {
    observe(process, "dlopen", () => {
      if (!this.#isLoaded) this.#initial = listThreads();
      this.#isLoaded = true;
      const work = currentWork();
      if (work) this.#loaders.add(work);
    });
    subscribe("worker_threads", (message) => {
      if (!this.#isLoaded) return;
      const newest = String(Math.max(...listThreads().map(Number)));
      this.#workerThreads.add(newest);
      (message as { worker: Worker }).worker.once("exit", () => this.#workerThreads.delete(newest));
    });
  }

  /** Returns the existing threads. An app without addons does not pay for this. */
  snapshot(): string[] | undefined {
    return this.#isLoaded ? listThreads() : undefined;
  }

  /** `older` is the snapshot from the start of the attempt. */
  mayRun(work: Work, finish: Finish, hasCalls: boolean, older = this.#initial): boolean {
    // On first use, addons register permanent callbacks and start pools, which a successful attempt may leave behind.
    if (finish === "returned") return hasCalls && !this.#loaders.has(work);
    const isNew = (id: string): boolean => !older.includes(id) && !this.#workerThreads.has(id);
    return hasCalls || (this.snapshot()?.some(isNew) ?? false);
  }
}

function listThreads(): string[] {
  try {
    return process.platform === "linux" ? readdirSync("/proc/self/task") : [];
  } catch {
    return [];
  }
}
