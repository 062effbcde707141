// Keeps characters whole if a handler splits them across writes.

import { StringDecoder } from "node:string_decoder";

/** Returns true if the UTF-16 code unit at `index` is the first half of a pair. */
export function isHighSurrogate(text: string, index: number): boolean {
  return (text.charCodeAt(index) & 0xfc00) === 0xd800;
}

/** Withholds an incomplete character at the end of a write. UTF-8 encodes a lone surrogate as U+FFFD. */
export class Characters {
  #decoder: StringDecoder | undefined;
  #surrogate = "";

  /** Returns the text that `chunk` completes. */
  push(chunk: string | Uint8Array): string {
    if (chunk.length === 0) return "";
    if (typeof chunk !== "string")
      return this.#takeSurrogate() + (this.#decoder ??= new StringDecoder()).write(chunk);
    const text = this.flush() + chunk;
    if (!isHighSurrogate(text, text.length - 1)) return text;
    this.#surrogate = text.slice(-1);
    return text.slice(0, -1);
  }

  /** Returns the incomplete character, if any. */
  flush(): string {
    return this.#takeSurrogate() + (this.#decoder?.end() ?? "");
  }

  #takeSurrogate(): string {
    const surrogate = this.#surrogate;
    this.#surrogate = "";
    return surrogate;
  }
}
