// Retains the values that decisions have downloaded, because later replays read them again.

const IDLE_MS_MAX = 600_000;

export class ValueCache {
  readonly #bytesMax: number;
  /** By reference, least recently used first. */
  readonly #entries = new Map<string, { text: string; bytes: number; usedAt: number }>();
  #bytes = 0;

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax;
  }

  get(reference: string): string | undefined {
    const entry = this.#entries.get(reference);
    if (!entry) return undefined;
    this.#entries.delete(reference);
    this.#entries.set(reference, { ...entry, usedAt: performance.now() });
    return entry.text;
  }

  add(reference: string, text: string): void {
    const bytes = reference.length + text.length;
    if (bytes > this.#bytesMax || this.#entries.has(reference)) return;
    const usedAt = performance.now();
    this.#entries.set(reference, { text, bytes, usedAt });
    this.#bytes += bytes;
    this.expire(usedAt);
  }

  /**
   * Removes the values that exceed the bound or have not been used for long. `now` is a time of
   * `performance.now`.
   */
  expire(now: number): void {
    for (const [reference, { bytes, usedAt }] of this.#entries) {
      if (this.#bytes <= this.#bytesMax && now - usedAt < IDLE_MS_MAX) break;
      this.#entries.delete(reference);
      this.#bytes -= bytes;
    }
  }
}
