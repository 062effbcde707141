// The downloads of one attempt in a handler process.

import { setMaxListeners } from "node:events";

import type { Transfers } from "../client/transfers.js";
import type { Storage } from "../storage.js";
import type { ValueCache } from "./value-cache.js";

export class Downloader implements Storage {
  readonly #transfers: () => Transfers;
  readonly #cache: ValueCache | undefined;
  readonly #onChange: (isDownloading: boolean) => void;
  #controller: AbortController | undefined;
  #running = 0;
  #isAborted = false;

  constructor(
    transfers: () => Transfers,
    cache: ValueCache | undefined,
    onChange: (isDownloading: boolean) => void,
  ) {
    this.#transfers = transfers;
    this.#cache = cache;
    this.#onChange = onChange;
  }

  async download(reference: string): Promise<string> {
    const cached = this.#cache?.get(reference);
    if (cached !== undefined) return cached;
    if (this.#isAborted) throw new Error("the attempt was stopped");
    if (!this.#controller) {
      this.#controller = new AbortController();
      setMaxListeners(0, this.#controller.signal);
    }
    const { signal } = this.#controller;
    if (this.#running++ === 0) this.#onChange(true);
    try {
      // The attempt is declined instead of retrying, so that it does not occupy a slot during an outage.
      const text = await this.#transfers().download(reference, { signal, timeoutMs: 0 });
      this.#cache?.add(reference, text);
      return text;
    } finally {
      if (--this.#running === 0) this.#onChange(false);
    }
  }

  /** Rejects the running and all later downloads. */
  abort(): void {
    this.#isAborted = true;
    this.#controller?.abort();
  }
}
