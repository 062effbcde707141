// The output of one try, as it is written. Memory is bounded, and the end is followed unless the reader has scrolled up.
import { stream } from "./api.js";
import { plain } from "./cluster.js";

const TAIL = 1_000; // lines to begin with
const KEPT_MAX = 400_000; // characters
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

/** Writes into blocks, so that only the last one is laid out again. */
class Writer {
  any = false;
  #new = ""; // not written yet
  #lines = ""; // of the last block
  #rest = ""; // the last line, for as long as it grows, since progress bars write it anew
  #kept = 0; // characters in all blocks
  #timer = 0;

  constructor(element) {
    this.element = element;
    this.#open();
  }

  add(text) {
    this.any ||= text.length > 0;
    this.#new = (this.#new + text).slice(-KEPT_MAX);
    this.#timer ||= setTimeout(() => this.#write(), PACE);
  }

  /** Writes what is left, and a remark. */
  end(remark) {
    clearTimeout(this.#timer);
    this.#write();
    if (!remark) return;
    this.#open();
    this.block.className = "dim";
    this.block.textContent = remark;
  }

  #open() {
    this.block = this.element.appendChild(document.createElement("div"));
    this.#lines = "";
  }

  /** Puts text into the last block, whose end also ends its last line. */
  #fill(text) {
    this.#kept -= this.block.textContent.length;
    this.block.textContent = text.replace(/\n$/, "");
    this.#kept += this.block.textContent.length;
  }

  #write() {
    const { element } = this;
    const follows = element.scrollHeight - element.scrollTop - element.clientHeight < 30;
    this.#timer = 0;
    const text = this.#rest + this.#new;
    const cut = text.length > KEPT_MAX ? text.length : text.lastIndexOf("\n") + 1;
    this.#lines += clean(text.slice(0, cut));
    this.#rest = text.slice(cut);
    this.#new = "";
    if (this.#lines.length > BLOCK) {
      this.#fill(this.#lines);
      this.#open();
    }
    this.#fill(this.#lines + clean(this.#rest));
    while (this.#kept > KEPT_MAX && element.children.length > 1) {
      this.#kept -= element.firstChild.textContent.length;
      element.firstChild.remove();
    }
    if (follows) element.scrollTop = element.scrollHeight;
  }
}

/** Text without colours, and without what a carriage return wrote over. */
const clean = (text) => plain(text).replaceAll("\r\n", "\n").replace(/[^\n]*\r(?=[^\n])/g, "");
