// The output of one try, as it is written. Memory is bounded, and the end is followed unless the reader has scrolled up.
import { Decoder } from "./ansi.js";
import { stream } from "./api.js";

const TAIL = 1_000; // lines to begin with
const KEPT_MAX = 400_000; // characters
const SPAN_SIZE = 40; // characters that a styled span counts as, which bounds the number of elements
const LINE_MAX = 100_000; // characters after which a line is broken
const BLOCK = 8_000; // characters that are laid out together
const PACE = 60; // ms between two writes

let shown = ""; // task and try
let running = null; // aborts the stream
let box = null;

/** Shows the output of a try in `element`; does nothing while it is shown already. */
export function show(element, id, attempt) {
  const key = element ? `${id} ${attempt}` : "";
  if (key === shown && element === box) return;
  running?.abort();
  [shown, box, running] = [key, element, null];
  element?.replaceChildren();
  if (element) read(element, id, attempt, (running = new AbortController()).signal);
}

async function read(element, id, attempt, signal) {
  const writer = new Writer(element);
  try {
    const text = await stream(`tasks/${id}/output`, { attempt, tail: TAIL, follow: 1 }, signal);
    const reader = text.getReader();
    for (let { done, value } = await reader.read(); !done; { done, value } = await reader.read()) writer.add(value);
    writer.end(writer.any ? "" : "No output.");
  } catch (error) {
    if (!signal.aborted) writer.end(`${writer.any ? "The output stream was interrupted" : "Cannot read the output"}: ${error.message}`);
  }
}

const emptyLine = () => ({ pieces: [], size: 0 });

/** Returns a piece of decoded output as a text node or a span. The content security policy permits styles that a script sets. */
function toNode({ text, style }) {
  if (!style) return document.createTextNode(text);
  const span = Object.assign(document.createElement("span"), { className: style.classes, textContent: text });
  span.style.cssText = style.css;
  return span;
}

/** Writes into blocks, so that only the last one is laid out again. */
class Writer {
  any = false;
  #decoder = new Decoder();
  #complete = []; // lines that are not written yet
  #line = emptyLine(); // the last line, which a progress bar can overwrite
  #returned = false; // true after a carriage return
  #blocks = [];
  #timer = 0;

  constructor(element) {
    this.element = element;
    this.last = element.appendChild(document.createElement("div"));
  }

  add(chunk) {
    this.any ||= chunk.length > 0;
    for (const { text, style } of this.#decoder.decode(chunk)) {
      for (const [token] of text.matchAll(/[^\r\n]{1,8000}|[\r\n]/g)) this.#put(token, style);
    }
    dropOldest(this.#complete);
    this.#timer ||= setTimeout(() => this.#write(), PACE);
  }

  /** Writes what is left, and a remark. */
  end(remark) {
    clearTimeout(this.#timer);
    this.#write();
    if (remark) this.element.append(Object.assign(document.createElement("div"), { className: "dim", textContent: remark }));
  }

  #put(text, style) {
    if (this.#returned && text !== "\n" && text !== "\r") this.#line = emptyLine();
    this.#returned = text === "\r";
    if (this.#returned) return;
    const line = this.#line;
    const previous = line.pieces.at(-1);
    if (previous && (previous.style === style || text === "\n")) previous.text += text;
    else {
      line.pieces.push({ text, style });
      if (style) line.size += SPAN_SIZE;
    }
    line.size += text.length;
    if (text !== "\n" && line.size < LINE_MAX) return;
    this.#complete.push(line);
    this.#line = emptyLine();
  }

  #write() {
    const { element } = this;
    const follows = element.scrollHeight - element.scrollTop - element.clientHeight < 30;
    this.#timer = 0;
    for (const { pieces, size } of this.#complete.splice(0)) {
      if (!(this.#blocks.at(-1)?.size < BLOCK)) this.#blocks.push({ node: element.insertBefore(document.createElement("div"), this.last), size: 0 });
      const block = this.#blocks.at(-1);
      for (const piece of pieces) {
        if (!piece.style && block.node.lastChild instanceof Text) block.node.lastChild.appendData(piece.text);
        else block.node.append(toNode(piece));
      }
      block.size += size;
    }
    this.last.replaceChildren(...this.#line.pieces.map(toNode));
    for (const { node } of dropOldest(this.#blocks)) node.remove();
    if (follows) element.scrollTop = element.scrollHeight;
  }
}

/** Removes and returns the first lines or blocks of a list, so that the total size of the others is within the limit. */
function dropOldest(list) {
  let size = 0;
  return list.splice(0, list.findLastIndex((one) => (size += one.size) > KEPT_MAX) + 1);
}
