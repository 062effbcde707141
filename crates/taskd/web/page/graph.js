// Draws the steps of a job or a run as a dependency graph: from left to right, or from top to bottom on a narrow screen.
import { layout, lookup } from "./layout.js";
import { s } from "./store.js";
import { html, nothing, svg } from "./vendor/lit-html.js";

/** @typedef {import("./layout.js").Point} Point */
/** @typedef {{ name: string, x: number, y: number }} Box */
/** @typedef {import("./layout.js").Link & { d: string }} Edge */
/** @typedef {{ key: string, width: number, boxes: Box[], arrows: string, size: Point, edges: Edge[] }} Geometry */
/** @typedef {{ detail: string, icon?: Html, state?: string, href?: string }} Description */

const HEIGHT = 50; // of a step
const ARROW = 5;
/** @type {Partial<Record<string, string>>} */
const CONDITIONS = { failure: "on failure", always: "always" };
/** @type {Partial<Record<string, Point>>} */
const DIRECTIONS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };

const narrow = matchMedia("(max-width: 700px)");

/** @type {Geometry | null} */
let cached = null;

/** Returns the geometry of the graph. It is computed again only if the steps or the direction have changed.
 * @type {(steps: StepOutline[]) => Geometry} */
function geometry(steps) {
  const down = narrow.matches;
  const key = JSON.stringify([down, steps]);
  if (key === cached?.key) return cached;
  const width = down ? 160 : 196;
  const sizes = down ? { length: HEIGHT, breadth: width, gap: 30, spacing: 8 } : { length: width, breadth: HEIGHT, gap: 44, spacing: 10 };
  const { centers, edges, main, cross } = layout(steps, sizes);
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
  // The order of the document is the reading order: by layer, then by position.
  const boxes = [...centers].sort(([, one], [, two]) => one.main - two.main || one.cross - two.cross).map(([name, center]) => {
    const [x, y] = xy(center.main, center.cross);
    return { name, x: x - width / 2, y: y - HEIGHT / 2 };
  });
  const arrows = [...new Set(edges.map(({ points }) => arrow(points[points.length - 1])))].join("");
  return (cached = { key, width, boxes, arrows, size: xy(main, cross), edges: edges.map((edge) => ({ ...edge, d: path(edge.points) })) });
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
export const role = ({ undoes, rollback, conditional, allow_failure }) => [undoes && (s.run?.task.spec.rules?.workflow ? "cleanup" : `${rollback ? "rolls back" : "undoes"} ${undoes}`), conditional && "conditional", allow_failure && "may fail"].filter(Boolean).join(", ");

/** Draws the graph. `describe(step)` returns the step's `detail` line and optionally its `icon`, `state` and `href`. The graph is a
 * single tab stop, which is the `selected` step or else the first one.
 * @type {(steps: StepOutline[], describe: (step: StepOutline) => Description, selected?: string) => Html} */
export function graph(steps, describe, selected) {
  const { width, boxes, edges, arrows, size } = geometry(steps);
  const byName = new Map(steps.map((step) => [step.name, step]));
  const tabStop = selected && byName.has(selected) ? selected : boxes[0]?.name;
  /** @type {(box: Box) => Html} */
  const box = ({ name, x, y }) => {
    const step = lookup(byName, name);
    const { icon, detail, state = "", href } = describe(step);
    const label = [name, detail, dependencies(step)].filter(Boolean).join("; ");
    return svg`<foreignObject x=${x} y=${y} width=${width} height=${HEIGHT}>${html`
      <a class="step ${href ? "open select" : ""} ${state} ${fanOut(step) ? "many" : ""}" href=${href ?? nothing} role=${href ? nothing : "img"} tabindex=${name === tabStop ? 0 : -1}
        aria-label=${href ? nothing : label} title=${label} aria-current=${name === selected ? "step" : nothing}><b>${icon ?? nothing}${name}</b> <small>${detail}</small></a>`}
    </foreignObject>`;
  };
  /** @type {(edge: Edge) => Html} */
  const edge = ({ from, to, on, d }) => svg`<path class="edge ${on} ${from === selected || to === selected ? "near" : ""}" d=${d} />`;
  const conditions = Object.keys(CONDITIONS).filter((name) => edges.some(({ on }) => on === name));
  return html`<div class="graph" role="group" aria-label="Dependency graph. Use the arrow keys to move between steps." @keydown=${move}>
      <svg width=${size[0]} height=${size[1]}><g aria-hidden="true">${edges.map(edge)}<path class="arrows" d=${arrows} /></g>${boxes.map(box)}</svg>
    </div>
    ${conditions.length > 0 ? html`<p class="legend dim">${["success", ...conditions].map((on) => html`<span>
      <svg width="24" height="8" aria-hidden="true"><path class="edge ${on}" d="M0 4H24" /></svg>${CONDITIONS[on] ?? "on success"}</span>`)}</p>` : nothing}`;
}
