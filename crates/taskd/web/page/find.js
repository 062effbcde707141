// Search within the output pane. Matches are painted with the CSS Custom Highlight API, so the output's elements never change.
import { count, plural } from "./format.js";
import { draw, s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

/** @typedef {{ node: HTMLElement, version: number }} Block */
/** @typedef {{ node: HTMLElement, start: number }} Match */

const SLICE_MS = 10; // of searching, after which the browser can handle input again
const PAINTED_MAX = 2_000; // matches per block
const QUERY_MAX = 200; // characters

/** @type {HTMLElement | null} */
let pane = null;
/** @type {Block[]} */
let blocks = []; // the pane's content; the version changes with the text
let query = "";
/** @type {WeakMap<HTMLElement, { version: number, starts: number[] }>} */
let scanned = new WeakMap(); // by node: the version that was searched, and the offsets of its matches
/** @type {Match | null} */
let current = null; // the selected match
let selectsFirst = false; // true until the search for a new query has finished
let status = "";
let timer = 0;

/** @type {(node: HTMLElement) => number[]} */
const startsIn = (node) => scanned.get(node)?.starts ?? [];

/** Searches `element` from now on. Call this whenever its blocks change.
 * @type {(element: HTMLElement | null, content: Block[]) => void} */
export function searchIn(element, content) {
  if (element !== pane) element?.addEventListener("scroll", paint, { passive: true });
  [pane, blocks] = [element, content];
  scan();
}

/** Searches the blocks that have changed, in slices.
 * @type {() => void} */
function scan() {
  clearTimeout(timer);
  if (query !== s.outputQuery) [query, scanned, current] = [s.outputQuery, new WeakMap(), null];
  const pattern = new RegExp(query.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "gi");
  const deadline = performance.now() + SLICE_MS;
  const stale = query ? blocks.filter(({ node, version }) => scanned.get(node)?.version !== version) : [];
  while (stale.length > 0) {
    const { node, version } = /** @type {Block} */ (stale.shift());
    scanned.set(node, { version, starts: Array.from(node.textContent.matchAll(pattern), ({ index }) => index) });
    if (performance.now() > deadline) break;
  }
  if (current && !(pane?.contains(current.node) && startsIn(current.node).includes(current.start))) current = null;
  if (stale.length > 0) timer = setTimeout(scan);
  else if (selectsFirst) return step(1);
  update();
}

/** Returns the number of matches, and the index of the selected one or -1.
 * @type {() => { total: number, index: number }} */
function position() {
  let [total, index] = [0, -1];
  for (const { node } of blocks) {
    if (node === current?.node) index = total + startsIn(node).indexOf(current.start);
    total += startsIn(node).length;
  }
  return { total, index };
}

/** Selects the next (1) or previous (-1) match and scrolls to it. The search wraps around.
 * @type {(by: 1 | -1) => void} */
export function step(by) {
  selectsFirst = false;
  const { total, index } = position();
  let rest = index < 0 ? (by > 0 ? 0 : total - 1) : (index + by + total) % total;
  const block = blocks.find(({ node }) => (rest -= startsIn(node).length) < 0);
  current = block ? { node: block.node, start: /** @type {number} */ (startsIn(block.node).at(rest)) } : null;
  if (pane && current) reveal(pane, current);
  update();
}

/** @type {(pane: HTMLElement, current: Match) => void} */
function reveal(pane, current) {
  // A block outside the pane may not be laid out, and the pane could not scroll to the end of its lines.
  pane.querySelector(".revealed")?.classList.remove("revealed");
  current.node.classList.add("revealed");
  const [{ startContainer, startOffset, endContainer, endOffset }] = ranges(current.node, [current.start]);
  const range = new Range();
  range.setStart(startContainer, startOffset);
  range.setEnd(endContainer, endOffset);
  const [match, frame] = [range.getBoundingClientRect(), pane.getBoundingClientRect()];
  /** @type {(start: "left" | "top", end: "right" | "bottom", size: number) => number} */
  const offset = (start, end, size) => (match[start] < frame[start] || match[end] > frame[start] + size ? (match[start] + match[end] - size) / 2 - frame[start] : 0);
  pane.scrollBy(offset("left", "right", pane.clientWidth), offset("top", "bottom", pane.clientHeight));
}

/** Returns the ranges of the matches that begin at these ascending offsets. A match can span several text nodes.
 * @type {(block: HTMLElement, starts: number[]) => StaticRange[]} */
function ranges(block, starts) {
  const texts = document.createTreeWalker(block, NodeFilter.SHOW_TEXT);
  const nextText = () => /** @type {Text} */ (texts.nextNode());
  let [text, passed] = [nextText(), 0];
  /** @type {(offset: number) => [Text, number]} */
  const locate = (offset) => {
    while (offset >= passed + text.length) [passed, text] = [passed + text.length, nextText()];
    return [text, offset - passed];
  };
  return starts.map((start) => {
    const [startContainer, startOffset] = locate(start);
    const [endContainer, lastOffset] = locate(start + query.length - 1);
    return new StaticRange({ startContainer, startOffset, endContainer, endOffset: lastOffset + 1 });
  });
}

/** Highlights the matches in the blocks that are scrolled into view. Browsers without the API only count and scroll.
 * @type {() => void} */
function paint() {
  if (!CSS.highlights) return;
  CSS.highlights.clear();
  if (!query || !pane) return;
  const frame = pane.getBoundingClientRect();
  const visible = blocks.filter(({ node, version }) => {
    if (scanned.get(node)?.version !== version) return false;
    const { top, bottom } = node.getBoundingClientRect();
    return bottom >= frame.top && top <= frame.bottom;
  });
  const all = new Highlight();
  for (const { node } of visible) for (const range of ranges(node, startsIn(node).slice(0, PAINTED_MAX))) all.add(range);
  CSS.highlights.set("match", all);
  if (current && visible.some(({ node }) => node === current?.node)) CSS.highlights.set("current-match", new Highlight(...ranges(current.node, [current.start])));
}

/** @type {() => void} */
function update() {
  paint();
  const { total, index } = position();
  const text = !query ? "" : total === 0 ? "No matches" : index < 0 ? plural(total, "match", "matches") : `${count(index + 1)} of ${count(total)}`;
  if (text !== status) draw();
  status = text;
}

/** @type {(text: string) => void} */
function setQuery(text) {
  s.outputQuery = text;
  selectsFirst = true;
  scan();
}

/** @type {(event: On<HTMLInputElement, KeyboardEvent>) => void} */
function onKey(event) {
  const { key, shiftKey, target, isComposing } = event;
  if (isComposing || (key !== "Enter" && key !== "Escape")) return;
  event.preventDefault();
  if (key === "Enter") step(shiftKey ? -1 : 1);
  else if (target.value) setQuery((target.value = ""));
  else pane?.focus();
}

/** The search field with its buttons and the number of matches.
 * @type {() => Html} */
export function searchField() {
  /** @type {(label: string, by: 1 | -1) => Html} */
  const button = (label, by) => html`<button class="quiet" aria-label="${label} match" @click=${() => step(by)}>${label}</button>`;
  /** @type {(event: On<HTMLInputElement>) => void} */
  const onInput = ({ target }) => setQuery(target.value);
  return html`<span class="search">
      <input id="find" type="search" .value=${s.outputQuery} maxlength=${QUERY_MAX} placeholder="Search output" aria-label="Search output" autocomplete="off"
        spellcheck="false" @input=${onInput} @keydown=${onKey} />${s.outputQuery ? nothing : html`<kbd class="wide">f</kbd>`}
    </span>
    ${s.outputQuery ? html`${button("Previous", -1)} ${button("Next", 1)}` : nothing}
    <span id="matches" role="status">${status}</span>`;
}
