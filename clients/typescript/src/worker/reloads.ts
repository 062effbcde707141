// Requests to load the app again.

/** Retains a request that arrives during the first load, which may already have read the previous files. */
export class Reloads {
  #handler: (() => void) | undefined;
  #isPending = false;

  request(): void {
    if (this.#handler) this.#handler();
    else this.#isPending = true;
  }

  /** Calls `handler` for each later request, and immediately if there has been an earlier one. */
  handle(handler: () => void): void {
    this.#handler = handler;
    if (this.#isPending) handler();
  }
}
