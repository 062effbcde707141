// The frame of the dependency graph, which fits, zooms and pans it. A page has at most one.
import { drawNow } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

/** @typedef {import("./layout.js").Point} Point */

const PADDING = 12;
const HEIGHT_MIN = 100; // of the content: one step at the largest scale
const SCALE_MAX = 2;
const FACTOR = 1.25;

export const narrow = matchMedia("(max-width: 700px)");

let frameWidth = innerWidth;
let fitted = 1;
let scale = 1;

/** The scale that the user has chosen. Zero follows the size of the frame.
 * @type {number | null} */
let chosen = null;

/** The distance between two fingers at the latest touch event. */
let pinched = 0;

/** @type {() => HTMLElement | null} */
const frame = () => document.querySelector(".graph");

/** Returns the size that a graph can have without scrolling.
 * @type {() => Point} */
export function room() {
  const height = document.documentElement.clientHeight * (narrow.matches ? 0.8 : 0.55);
  return [frameWidth - 2 * PADDING, Math.max(300, height)];
}

/** @type {(size: Point) => number} */
export function fittingScale([width, height]) {
  const [widthMax, heightMax] = room();
  return Math.min(1, widthMax / width, heightMax / height);
}

/** Renders again if the width of the frame has changed. Call this after rendering.
 * @type {() => void} */
export function measureGraph() {
  const width = frame()?.offsetWidth;
  if (!width) chosen = null;
  // A scroll bar of the page can appear and disappear with the graph's height, so small gains are ignored.
  if (!width || (width >= frameWidth && width < frameWidth + 2 * PADDING)) return;
  frameWidth = width;
  drawNow();
}

/** @type {(element: Element) => Point} */
function center(element) {
  const { left, top, width, height } = element.getBoundingClientRect();
  return [left + width / 2, top + height / 2];
}

/** Changes the scale. The point `anchor` of the window stays in place; by default, that is the focused step.
 * @type {(factor: number, anchor?: Point) => void} */
function zoom(factor, anchor) {
  const element = frame();
  const picture = element?.firstElementChild;
  if (!element || !picture) return;
  const [x, y] = anchor ?? center(element.querySelector(":focus") ?? element);
  const before = picture.getBoundingClientRect();
  chosen = scale * factor < fitted * 1.001 ? 0 : Math.min(SCALE_MAX, scale * factor);
  drawNow();
  const after = picture.getBoundingClientRect();
  const ratio = after.width / before.width;
  element.scrollBy(after.left + (x - before.left) * ratio - x, after.top + (y - before.top) * ratio - y);
}

export const zoomIn = () => zoom(FACTOR);
export const zoomOut = () => zoom(1 / FACTOR);
export const zoomToFit = () => zoom(0);

/** Browsers also report a pinch on a touchpad as a wheel event with the Ctrl key.
 * @param {WheelEvent} event */
function onWheel(event) {
  if (!event.ctrlKey && !event.metaKey) return;
  event.preventDefault();
  zoom(FACTOR ** Math.max(-1, Math.min(1, -event.deltaY / 25)), [event.clientX, event.clientY]);
}

/** @param {TouchEvent} event */
function onTouch(event) {
  if (event.touches.length !== 2) return;
  if (event.cancelable) event.preventDefault();
  const [one, two] = event.touches;
  const distance = Math.max(1, Math.hypot(one.clientX - two.clientX, one.clientY - two.clientY));
  if (event.type === "touchmove" && pinched) {
    zoom(distance / pinched, [(one.clientX + two.clientX) / 2, (one.clientY + two.clientY) / 2]);
  }
  pinched = distance;
}

/** @param {On<Element, PointerEvent>} event */
function startDrag({ pointerType, pointerId, button, target, currentTarget }) {
  if (pointerType !== "mouse" || button !== 0 || target.closest("a")) return;
  currentTarget.setPointerCapture(pointerId);
}

/** @param {On<Element, PointerEvent>} event */
function drag({ pointerType, pointerId, movementX, movementY, currentTarget }) {
  if (pointerType !== "mouse" || !currentTarget.hasPointerCapture(pointerId)) return;
  frame()?.scrollBy(-movementX, -movementY);
}

/** @type {(text: string, label: string, action: () => void, isEnabled: boolean) => Html} */
const button = (text, label, action, isEnabled) => html`<button aria-label=${label} title=${label}
  aria-disabled=${isEnabled ? nothing : "true"} @click=${action}>${text}</button>`;

/** Shows SVG content of the given size. It initially fits, unless that requires a scale below `scaleMin`.
 * @type {(content: Html, size: Point, scaleMin: number, legend: Html) => Html} */
export function zoomable(content, [width, height], scaleMin, legend) {
  fitted = fittingScale([width, height]);
  scale = Math.max(fitted, chosen ?? scaleMin);
  // The height is independent of the zoom, so that the buttons do not move.
  const shownHeight = Math.max(HEIGHT_MIN, Math.min(room()[1], height * Math.max(fitted, scaleMin)));
  return html`<div class="graph ${scale > fitted ? "zoomed" : ""}" role="group"
      aria-label="Dependency graph. Use the arrow keys to move between steps, and plus and minus to zoom."
      .style=${`height:${Math.ceil(shownHeight) + 2 * PADDING}px;padding:${PADDING}px`}
      @wheel=${onWheel} @touchstart=${onTouch} @touchmove=${onTouch}>
      <svg width=${Math.floor(width * scale)} height=${Math.floor(height * scale)}
        viewBox="0 0 ${width} ${height}" @pointerdown=${startDrag} @pointermove=${drag}>${content}</svg>
    </div>
    <div class="zoom">
      ${legend}
      <output class="dim" aria-label="Zoom">${Math.round(100 * scale)}%</output>
      ${button("−", "Zoom out", zoomOut, scale > fitted)}
      ${button("+", "Zoom in", zoomIn, scale < SCALE_MAX)}
      ${button("Fit", "Fit the graph", zoomToFit, scale > fitted)}
    </div>`;
}
