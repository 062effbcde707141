// The most recent bytes of one channel of an attempt. No I/O.

import { CHANNEL_BYTES_MAX } from "../protocol.js";

/** The room beyond a full tail, which determines how often its bytes are moved. */
const SLACK_BYTES = CHANNEL_BYTES_MAX / 4;
const EMPTY = Buffer.alloc(0);

/** Offsets count the UTF-8 bytes since the beginning of the channel, and lie between characters. */
export class Tail {
  #buffer = EMPTY;
  /** The index in the buffer of the first retained byte. */
  #head = 0;
  #start = 0;
  #end = 0;

  /** The offset of the first retained byte. */
  get start(): number {
    return this.#start;
  }

  /** The number of bytes that were ever written. */
  get end(): number {
    return this.#end;
  }

  get length(): number {
    return this.#end - this.#start;
  }

  /** Appends text that follows `skipped` bytes, which the handler process has dropped. */
  append(text: string, skipped = 0): void {
    if (skipped > 0) this.#start = this.#end += skipped;
    const bytes = Buffer.byteLength(text);
    if (this.#head + this.length + bytes > this.#buffer.length) {
      const needed = this.length + bytes;
      this.#move(Math.max(needed, Math.min(2 * this.length, CHANNEL_BYTES_MAX + SLACK_BYTES)));
    }
    this.#end += this.#buffer.write(text, this.#head + this.length);
    this.trim(CHANNEL_BYTES_MAX);
  }

  /** Drops the oldest characters until at most `bytesMax` remain. */
  trim(bytesMax: number): void {
    if (this.length <= bytesMax) return;
    let count = this.length - bytesMax;
    while (this.#isInsideCharacter(count)) count++;
    this.#head += count;
    this.#start += count;
    if (this.#buffer.length > 2 * this.length + 64) this.#move(this.length);
  }

  /** Returns the whole characters among up to `bytesMax` bytes from an offset between `start` and `end`. */
  read(offset: number, bytesMax: number): { text: string; bytes: number } {
    const from = offset - this.#start;
    let to = Math.min(from + bytesMax, this.length);
    while (to > from && this.#isInsideCharacter(to)) to--;
    return { text: this.#buffer.toString("utf8", this.#head + from, this.#head + to), bytes: to - from };
  }

  #isInsideCharacter(position: number): boolean {
    return position < this.length && ((this.#buffer[this.#head + position] ?? 0) & 0xc0) === 0x80;
  }

  /** Moves the bytes to the beginning of a buffer with the given capacity. */
  #move(capacity: number): void {
    const buffer = capacity === this.#buffer.length ? this.#buffer : Buffer.allocUnsafe(capacity);
    if (this.length > 0) this.#buffer.copy(buffer, 0, this.#head, this.#head + this.length);
    this.#buffer = buffer;
    this.#head = 0;
  }
}
