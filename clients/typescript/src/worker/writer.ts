// Converts what one attempt writes and prints into events for the supervisor.
//
// Each write is passed on at once, because the handler may crash or block the event loop next. The process
// therefore buffers nothing, and a flood is limited by the speed at which the supervisor drops old bytes.

import { stripVTControlCharacters } from "node:util";

import { Characters, isHighSurrogate } from "../characters.js";
import { type Channel, CHANNEL_BYTES_MAX, LOG_BYTES_MAX } from "../protocol.js";
import type { Line } from "./messages.js";

/** `record` is a whole entry of a logger. */
export type Source = "stream" | "stdout" | "stderr" | "record";

export class Writer {
  readonly #key: string;
  readonly #isLogLive: boolean;
  readonly #emit: (event: Line) => void;
  readonly #sources: Partial<Record<Source, Characters>> = {};
  #isMidLine = false;

  /** Unless `isLogLive`, the log only serves as the last output of a failure. */
  constructor(key: string, isLogLive: boolean, emit: (event: Line) => void) {
    this.#key = key;
    this.#isLogLive = isLogLive;
    this.#emit = emit;
  }

  write(source: Source, chunk: string | Uint8Array): void {
    const isWhole = this.#isLogLive || source === "stream" || chunk.length <= LOG_BYTES_MAX;
    const characters = (this.#sources[source] ??= new Characters());
    this.#send(source, characters.push(isWhole ? chunk : chunk.slice(-LOG_BYTES_MAX)));
  }

  /** Sends the characters that were never completed. */
  flush(): void {
    for (const source in this.#sources)
      this.#send(source as Source, this.#sources[source as Source]?.flush() ?? "");
  }

  #send(source: Source, text: string): void {
    if (!text) return;
    if (source === "stream") return this.#sendLive("stream", text);
    const plain = stripVTControlCharacters(text);
    if (!this.#isLogLive) return this.#emit({ type: "log", key: this.#key, text: plain });
    this.#sendLive("log", source === "record" && this.#isMidLine ? `\n${plain}` : plain);
    if (plain) this.#isMidLine = !plain.endsWith("\n");
  }

  /** Omits the beginning of a text that the supervisor could not retain. */
  #sendLive(channel: Channel, text: string): void {
    if (!text) return;
    let cut = Math.max(text.length - CHANNEL_BYTES_MAX, 0);
    if (cut > 0 && isHighSurrogate(text, cut - 1)) cut--;
    const skipped = cut > 0 ? Buffer.byteLength(text.slice(0, cut)) : undefined;
    this.#emit({ type: "output", key: this.#key, channel, text: text.slice(cut), skipped });
  }
}
