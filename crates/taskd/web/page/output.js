// The output of one try, as it is written. Memory is bounded, and the end is followed unless the reader has scrolled up.
import { Decoder } from "./ansi.js";
import { stream } from "./api.js";
import { searchIn } from "./find.js";
import { bytes } from "./format.js";
import { draw } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const TAIL = 1_000; // lines to begin with
const KEPT_MAX = 400_000; // characters
const EXPANDED_MAX = 4_000_000; // characters, after the user has asked for earlier output
const SPAN_SIZE = 40; // characters that a styled span counts as, which bounds the number of elements
const LINE_MAX = 100_000; // characters after which a line is broken
const BLOCK = 8_000; // characters that are laid out together
const PACE = 60; // ms between two writes
const SLICE_MS = 20; // of decoding, after which the browser can handle input again
const REMARK = { classes: "dim", css: "" }; // the style of text that is not output

let shown = ""; // task and try
let running = null; // aborts the stream
let box = null;
let expanded = ""; // the task and try whose earlier output was requested
let partial = false; // true if the pane lacks the beginning of the output
let finalOffset = null; // the offset at which reading has completed or failed

/** Returns the offset at which the shown output of this attempt ends, or null while it is being read. */
export const shownUpTo = (id, attempt) => (shown === `${id} ${attempt}` ? finalOffset : null);

/** Shows the output of an attempt in `element`, unless it is shown already. Until there is output, the pane
 * contains the text of its attribute `data-placeholder`. */
export function show(element, id, attempt) {
  const key = element ? `${id} ${attempt}` : "";
  if (key === shown && element === box) return;
  running?.abort();
  [shown, box, running] = [key, element, null];
  if (expanded !== key) expanded = "";
  finalOffset = null;
  setPartial(false);
  element?.replaceChildren();
  searchIn(element, []);
  if (element) read(element, id, attempt, (running = new AbortController()).signal);
}

function setPartial(value) {
  if (value !== partial) draw();
  partial = value;
}

/** Reads the output again from its beginning, with the higher limit. */
function expand() {
  [expanded, shown] = [shown, ""];
  document.getElementById("find")?.focus();
  draw();
}

/** A remark that the pane, and therefore the search, covers only a part of the output. */
export const partialRemark = () => (!partial ? nothing : html`<span class="partial dim">Only the end of the output is loaded and searched.
  ${expanded ? nothing : html`<button class="quiet" @click=${expand}>Load earlier output</button>`}</span>`);

async function read(element, id, attempt, signal) {
  const writer = new Writer(element, expanded ? EXPANDED_MAX : KEPT_MAX, signal);
  element.classList.toggle("expanded", Boolean(expanded));
  const encoder = new TextEncoder();
  let offset = null;
  try {
    const query = { attempt, follow: 1, ...(!expanded && { tail: TAIL }) };
    const chunks = await stream(`tasks/${id}/output`, query, signal, (first) => setPartial(first > 0));
    const reader = chunks.getReader();
    let busy = 0;
    for (let { done, value } = await reader.read(); !done && !signal.aborted; { done, value } = await reader.read()) {
      const began = performance.now();
      const missing = offset === null ? 0 : value.end - offset - encoder.encode(value.text).length;
      if (missing > 0) writer.addGap(missing);
      writer.add(value.text);
      offset = value.end;
      busy += performance.now() - began;
      if (busy > SLICE_MS) busy = await new Promise((resolve) => setTimeout(resolve, 0, 0));
    }
    writer.end(writer.any ? "" : "No output.");
  } catch (error) {
    if (!signal.aborted) writer.end(`${writer.any ? "The output stream was interrupted" : "Cannot read the output"}: ${error.message}`);
  }
  if (signal.aborted) return;
  finalOffset = offset ?? 0;
  draw();
}

const remarkNode = (text) =>
  Object.assign(document.createElement("div"), { className: "remark dim", textContent: text });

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
  #writes = 0;
  #dropped = false; // true once the limit has been exceeded

  constructor(element, limit, signal) {
    Object.assign(this, { element, limit, signal });
    this.last = element.appendChild(document.createElement("div"));
  }

  add(chunk) {
    this.any ||= chunk.length > 0;
    for (const { text, style } of this.#decoder.decode(chunk)) {
      for (const [token] of text.matchAll(/[^\r\n]{1,8000}|[\r\n]/g)) this.#put(token, style);
    }
    this.#dropOldest(this.#complete);
    this.#timer ||= setTimeout(() => this.#write(), PACE);
  }

  /** Marks missing output with a line of its own. */
  addGap(size) {
    this.any = true;
    this.#decoder = new Decoder();
    if (this.#line.size > 0) this.#put("\n", null);
    this.#put(`[${bytes(size)} of output was discarded here]`, REMARK);
    this.#put("\n", null);
  }

  /** Writes what is left, and a remark. */
  end(remark) {
    clearTimeout(this.#timer);
    this.#write();
    if (this.signal.aborted) return;
    if (!this.any) this.last.replaceChildren();
    if (remark) this.element.append(remarkNode(remark));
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
    if (this.signal.aborted) return;
    const version = ++this.#writes;
    const follows = element.scrollHeight - element.scrollTop - element.clientHeight < 30;
    this.#timer = 0;
    for (const { pieces, size } of this.#complete.splice(0)) {
      if (!(this.#blocks.at(-1)?.size < BLOCK)) this.#blocks.push({ node: element.insertBefore(document.createElement("div"), this.last), size: 0, lines: 0 });
      const block = this.#blocks.at(-1);
      for (const piece of pieces) {
        if (!piece.style && block.node.lastChild instanceof Text) block.node.lastChild.appendData(piece.text);
        else block.node.append(toNode(piece));
      }
      Object.assign(block, { size: block.size + size, lines: block.lines + 1, version });
    }
    for (const { node, lines } of this.#blocks.filter((block) => block.version === version)) node.style.setProperty("--lines", lines);
    this.last.replaceChildren(...this.#line.pieces.map(toNode));
    if (!this.any && element.dataset.placeholder) this.last.append(remarkNode(element.dataset.placeholder));
    for (const { node } of this.#dropOldest(this.#blocks)) node.remove();
    if (follows) element.scrollTop = element.scrollHeight;
    if (this.#dropped) setPartial(true);
    searchIn(element, [...this.#blocks, { node: this.last, version }]);
  }

  /** Removes and returns the first lines or blocks of a list, so that the total size of the others is within the limit. */
  #dropOldest(list) {
    let size = 0;
    const dropped = list.splice(0, list.findLastIndex((one) => (size += one.size) > this.limit) + 1);
    this.#dropped ||= dropped.length > 0;
    return dropped;
  }
}
