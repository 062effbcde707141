// Draws the steps of a job or a run as a dependency graph, in the arrangement that fits its frame best.
import { layout, lookup } from "./layout.js";
import { words } from "./parts.js";
import { s } from "./store.js";
import { fittingScale, narrow, room, zoomable } from "./zoom.js";
import { html, nothing, svg } from "./vendor/lit-html.js";

/** @typedef {import("./layout.js").Point} Point */
/** @typedef {{ name: string, x: number, y: number }} Box */
/** @typedef {import("./layout.js").Link & { d: string }} Edge */
/** @typedef {{ width: number, boxes: Box[], grids: string, arrows: string, size: Point, edges: Edge[] }} Geometry */
/** @typedef {{ detail: string, icon?: Html, state?: string, href?: string }} Description */

const HEIGHT = 50; // of a step
const ARROW = 5;
const FITTED_MAX = 50; // steps; a larger graph does not wrap, and initially scrolls to stay legible
const LEGIBLE_SCALE = 0.75;
const GAIN_MIN = 1.12; // by which an arrangement must enlarge the graph to replace a simpler one
/** @type {Partial<Record<string, string>>} */
const CONDITIONS = { failure: "on failure", always: "always" };
/** @type {Partial<Record<string, Point>>} */
const DIRECTIONS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };

/** @type {Geometry & { key: string } | null} */
let cached = null;

/** Tries arrangements, from the simplest to the most compact. Only a narrow screen prefers top to bottom.
 * @type {(steps: StepOutline[], width: number) => import("./layout.js").Layout & { down: boolean }} */
function arrange(steps, width) {
  const directions = narrow.matches ? [true, false] : [false];
  const candidates = directions.flatMap((down) => (steps.length > FITTED_MAX ? [1] : [1, 2, 3, 4, 5, 6, 7])
    .flatMap((bands) => [Infinity, 4, 6, 8, 3, 2].map((abreast) => {
      const sizes = down ? { length: HEIGHT, breadth: width, gap: 22 } : { length: width, breadth: HEIGHT, gap: 40 };
      const placed = layout(steps, { ...sizes, spacing: 8, abreast, bands });
      const [main, cross] = placed.size;
      return { ...placed, down, scale: fittingScale(down ? [cross, main] : [main, cross]) };
    })));
  return candidates.reduce((best, other) => (other.scale > best.scale * GAIN_MIN ? other : best));
}

/** Returns the geometry of the graph. It is computed again only if the steps or the frame have changed.
 * @type {(steps: StepOutline[]) => Geometry} */
function geometry(steps) {
  const key = JSON.stringify([room(), steps]);
  if (key === cached?.key) return cached;
  const nameWidth = 48 + 8 * Math.max(...steps.map(({ name }) => name.length));
  const width = Math.min(300, Math.max(narrow.matches ? 160 : 184, nameWidth));
  const { centers, grids, edges, size, down } = arrange(steps, width);
  /** @type {(along: number, across: number) => Point} */
  const xy = (along, across) => (down ? [across, along] : [along, across]);
  /** @type {(points: Point[]) => string} */
  const path = (points) => {
    const [tip, across] = points[points.length - 1];
    const curves = [...points.slice(1, -1), [tip - ARROW, across]].map(([to, toAcross], at) => {
      const [from, fromAcross] = points[at];
      return `C${xy((from + to) / 2, fromAcross)} ${xy((from + to) / 2, toAcross)} ${xy(to, toAcross)}`;
    });
    return `M${xy(...points[0])}${curves.join("")}`;
  };
  /** @type {(tip: Point) => string} */
  const arrow = ([tip, across]) => `M${xy(tip - ARROW - 1, across - 3.5)}L${xy(tip, across)}L${xy(tip - ARROW - 1, across + 3.5)}Z`;
  /** @type {(grid: import("./layout.js").Area) => string} */
  const outline = ({ main, cross, length, breadth }) =>
    `M${xy(main, cross - breadth / 2)}l${xy(length, 0)} ${xy(0, breadth)} ${xy(-length, 0)}Z`;
  const boxes = [...centers].map(([name, center]) => {
    const [x, y] = xy(...center);
    return { name, x: x - width / 2, y: y - HEIGHT / 2 };
  });
  const arrows = [...new Set(edges.map(({ points }) => arrow(points[points.length - 1])))].join("");
  const paths = edges.map((edge) => ({ ...edge, d: path(edge.points) }));
  cached = { key, width, boxes, arrows, grids: grids.map(outline).join(""), size: xy(...size), edges: paths };
  return cached;
}

/** Moves the focus to the nearest step in the direction of an arrow key.
 * @type {(event: On<Element, KeyboardEvent>) => void} */
function move(event) {
  const direction = DIRECTIONS[event.key];
  const from = event.target.closest("foreignObject");
  if (!direction || !from || event.altKey || event.metaKey) return;
  event.preventDefault();
  /** @type {(box: Element) => number} */
  const distance = (box) => {
    const [dx, dy] = ["x", "y"].map((axis) => Number(box.getAttribute(axis)) - Number(from.getAttribute(axis)));
    const ahead = dx * direction[0] + dy * direction[1];
    return ahead > 0 ? ahead + 4 * Math.abs(dx * direction[1] + dy * direction[0]) : Infinity;
  };
  const boxes = [...event.currentTarget.querySelectorAll("foreignObject")];
  const nearest = boxes.reduce((best, box) => (distance(box) < distance(best) ? box : best), from);
  /** @type {HTMLElement} */ (nearest.querySelector(".step")).focus();
}

/** @type {(step: StepOutline) => string} */
const dependencies = ({ after }) => (after.length > 0 ? `after ${after.map(({ step, on, or_skipped }) => (or_skipped ? `${step} (or skipped)` : on && CONDITIONS[on] ? `${step} (${CONDITIONS[on]})` : step)).join(", ")}` : "");

/** Describes how a step fans out, or returns an empty string.
 * @type {(step: StepOutline) => string} */
export const fanOut = ({ for_each, all_nodes }) => (for_each ? "for each item" : all_nodes ? "on all nodes" : "");

/** Describes whether a step is a cleanup, is conditional or may fail, or returns an empty string.
 * @type {(step: StepOutline) => string} */
export const role = ({ undoes, rollback, conditional, allow_failure, poll }) => [undoes && (s.run?.task.spec.rules?.workflow ? "cleanup" : `${rollback ? "rolls back" : "undoes"} ${undoes}`), conditional && "conditional", allow_failure && "may fail", poll && "polls"].filter(Boolean).join(", ");

/** Draws the graph. `describe(step)` returns the step's `detail` line and optionally its `icon`, `state` and `href`. The graph is a
 * single tab stop, which is the `selected` step or else the first one.
 * @type {(steps: StepOutline[], describe: (step: StepOutline) => Description, selected?: string) => Html} */
export function graph(steps, describe, selected) {
  const { width, boxes, grids, edges, arrows, size } = geometry(steps);
  const byName = new Map(steps.map((step) => [step.name, step]));
  const tabStop = selected && byName.has(selected) ? selected : boxes[0]?.name;
  /** @type {(box: Box) => Html} */
  const box = ({ name, x, y }) => {
    const step = lookup(byName, name);
    const { icon, detail, state = "", href } = describe(step);
    const label = [name, detail, dependencies(step)].filter(Boolean).join("; ");
    return svg`<foreignObject x=${x} y=${y} width=${width} height=${HEIGHT}>${html`
      <a class="step ${href ? "open select" : ""} ${state} ${fanOut(step) ? "many" : ""}" href=${href ?? nothing} role=${href ? nothing : "img"} tabindex=${name === tabStop ? 0 : -1}
        aria-label=${href ? nothing : label} title=${label} aria-current=${name === selected ? "step" : nothing}><b>${icon ?? nothing}${name}</b> <small>${words(detail)}</small></a>`}
    </foreignObject>`;
  };
  /** @type {(edge: Edge) => Html} */
  const edge = ({ names, on, d }) => svg`<path class="edge ${on} ${selected && names.includes(selected) ? "near" : ""}" d=${d} />`;
  const conditions = Object.keys(CONDITIONS).filter((name) => edges.some(({ on }) => on === name));
  const legend = html`<p class="legend dim">${conditions.length === 0 ? nothing : ["success", ...conditions].map((on) => html`<span>
    <svg width="24" height="8" aria-hidden="true"><path class="edge ${on}" d="M0 4H24" /></svg>${CONDITIONS[on] ?? "on success"}</span>`)}</p>`;
  const content = svg`<g aria-hidden="true">
      <path class="grids" d=${grids} />${edges.map(edge)}<path class="arrows" d=${arrows} />
    </g>
    <g @keydown=${move}>${boxes.map(box)}</g>`;
  return zoomable(content, size, steps.length > FITTED_MAX ? LEGIBLE_SCALE : 0, legend);
}
