// The charts of a trend. They are drawn with uPlot, which is loaded when the first chart is shown.
import { calendar, count, hour, moment, precise } from "./format.js";

/** @typedef {typeof import("./vendor/uplot/uPlot.esm.js").default} Library */
/** @typedef {InstanceType<Library>} Plot */
/** @typedef {{ read: (point: Figures) => number | null | undefined, [option: string]: unknown }} Drawn */
/**
 * @typedef {object} Kind
 * @property {number[]} steps
 * @property {(value: number) => string} label
 * @property {(point: Figures) => string} describe
 * @property {(uPlot: Library, color: (token: string) => string, points: Figures[]) => Drawn[]} series
 */

const HEIGHT = 220;
const FONT = "12px system-ui, sans-serif";
const MARKERS_MAX = 60; // points of a line, beyond which they are not marked
const [SECOND, MINUTE, HOUR, DAY] = [1_000, 60_000, 3_600_000, 86_400_000];

/** @type {(unit: number, factors: number[]) => number[]} */
const multiples = (unit, factors) => factors.map((factor) => unit * factor);
const WHOLE_STEPS = Array.from({ length: 10 }, (_, power) => multiples(10 ** power, [1, 2, 5])).flat();
const DURATION_STEPS = [
  ...WHOLE_STEPS.filter((step) => step < SECOND),
  ...[SECOND, MINUTE].flatMap((unit) => multiples(unit, [1, 2, 5, 10, 15, 30])),
  ...multiples(HOUR, [1, 2, 3, 6, 12]),
  ...multiples(DAY, WHOLE_STEPS),
];

// The time axis has no ticks within a minute, whose labels would repeat.
const TIME_STEPS = [...DURATION_STEPS.filter((step) => step >= MINUTE && step < DAY), ...multiples(DAY, [1, 2, 3, 7, 15, 30, 60, 90, 180, 365])];

/** A chart of the median and the 95th percentile. `absent` describes a point without them.
 * @type {(p50: "p50_ms" | "wait_p50_ms", p95: "p95_ms" | "wait_p95_ms", absent: string) => Kind} */
const percentiles = (p50, p95, absent) => ({
  steps: DURATION_STEPS,
  label: (ms) => (ms === 0 ? "0" : precise(ms)),
  describe: ({ [p50]: median, [p95]: high }) => (typeof median === "number" && typeof high === "number" ? `p50 ${precise(median)}, p95 ${precise(high)}` : absent),
  series(_, color, points) {
    /** @param {string} stroke */
    const line = (stroke) => ({ stroke, width: 1.5, spanGaps: true, points: { show: points.length <= MARKERS_MAX, size: 5, fill: stroke } });
    return [
      { read: (point) => point[p95], ...line(color("fill")), dash: [5, 4] },
      { read: (point) => point[p50], ...line(color("ink")) },
    ];
  },
});

/** The kinds of charts, by the `data-chart` attribute of their element. Later series are drawn over earlier ones.
 * @type {Record<string, Kind>} */
const KINDS = {
  durations: percentiles("p50_ms", "p95_ms", "no successful tasks"),
  waits: percentiles("wait_p50_ms", "wait_p95_ms", "no task started"),
  outcomes: {
    steps: WHOLE_STEPS,
    label: count,
    describe: ({ succeeded, failed }) => `${count(succeeded)} succeeded, ${count(failed)} failed`,
    // The bars appear stacked, with the failures on the axis, where they are easiest to compare.
    series(uPlot, color) {
      /** @param {string} fill */
      const bars = (fill) => ({ fill, width: 0, paths: uPlot.paths.bars({ size: [0.8, 40, 1] }), points: { show: false } });
      return [
        { read: (point) => point.succeeded + point.failed, ...bars(color("fill")) },
        { read: (point) => point.failed || null, ...bars(color("bad")) },
      ];
    },
  },
};

/** @type {Promise<Library> | null} */
let library = null;

/** @type {() => Promise<Library>} */
function load() {
  library ??= Promise.all([import("./vendor/uplot/uPlot.esm.js"), new Promise((onload, onerror) => {
    const href = new URL("vendor/uplot/uPlot.min.css", import.meta.url);
    document.head.append(Object.assign(document.createElement("link"), { rel: "stylesheet", href, onload, onerror }));
  })]).then(([module]) => module.default);
  return library;
}

/** @type {Map<Element, Plot>} */
const plots = new Map(); // by element
/** @type {{ trend: ChartData | null, elements: HTMLElement[] }} */
let shown = { trend: null, elements: [] };

const sizes = new ResizeObserver((entries) => {
  for (const { target } of entries) plots.get(target)?.setSize({ width: target.clientWidth, height: HEIGHT });
});

/** Draws `trend` into the chart elements of the page, unless it is already shown. Call this after rendering.
 * @type {(trend: ChartData | null) => void} */
export function showCharts(trend) {
  const elements = /** @type {HTMLElement[]} */ ([...document.querySelectorAll("[data-chart]")]);
  if (trend === shown.trend && elements[0] === shown.elements[0]) return;
  shown = { trend, elements };
  rebuild();
}

// A canvas does not follow the style sheet.
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", rebuild);

/** @type {() => Promise<void>} */
async function rebuild() {
  const uPlot = shown.elements.length > 0 && (await load().catch(() => null));
  sizes.disconnect();
  for (const plot of plots.values()) plot.destroy();
  plots.clear();
  for (const element of shown.elements) {
    element.textContent = uPlot ? "" : "The chart could not be loaded. The table below contains the same data.";
    if (!uPlot) continue;
    plots.set(element, create(uPlot, element, /** @type {ChartData} */ (shown.trend)));
    sizes.observe(element);
  }
}

/** Returns the value of a color token in the current theme.
 * @type {(element: HTMLElement, token: string) => string} */
function resolve(element, token) {
  element.style.color = `var(--${token})`;
  const { color } = getComputedStyle(element);
  element.style.color = "";
  return color;
}

/** @type {(uPlot: Library, element: HTMLElement, trend: ChartData) => Plot} */
function create(uPlot, element, { since_ms, until_ms, step_ms, points, marked_ms, select }) {
  const kind = KINDS[/** @type {string} */ (element.dataset.chart)];
  /** @type {(token: string) => string} */
  const color = (token) => resolve(element, token);
  const series = kind.series(uPlot, color, points);

  // The response omits empty steps, but uPlot derives the width of a bar from the distance between two values.
  const first = points[0].at_ms - Math.ceil((points[0].at_ms - since_ms) / step_ms) * step_ms;
  const starts = Array.from({ length: Math.ceil((until_ms - first) / step_ms) }, (_, at) => first + at * step_ms);
  const byStart = new Map(points.map((point) => [point.at_ms, point]));
  const values = series.map(({ read }) => starts.map((start) => byStart.get(start)).map((point) => (point ? read(point) ?? null : null)));

  const readout = /** @type {Element} */ (element.closest("figure")?.querySelector(".readout"));
  /** @type {(plot: Plot) => void} */
  function describeNearest(plot) {
    const { left } = plot.cursor;
    /** @type {(point: Figures) => number} */
    const distance = ({ at_ms }) => Math.abs(at_ms + step_ms / 2 - plot.posToVal(left, "x"));
    const point = left >= 0 && points.reduce((best, other) => (distance(other) < distance(best) ? other : best));
    readout.textContent = point ? `${moment(point.at_ms)}: ${kind.describe(point)}` : "";
  }

  /** @type {(plot: Plot) => void} */
  function drawMark({ ctx, bbox, valToPos }) {
    if (!marked_ms) return;
    ctx.fillStyle = color("mark");
    ctx.fillRect(valToPos(marked_ms, "x", true) - devicePixelRatio, bbox.top, 2 * devicePixelRatio, bbox.height);
  }

  /** A click selects the nearest boundary of a step. A touch only reads the values.
   * @type {(plot: Plot) => void} */
  const selectOnClick = (plot) => plot.over.addEventListener("pointerup", ({ pointerType, button, offsetX }) => {
    const index = Math.min(starts.length - 1, Math.round((plot.posToVal(offsetX, "x") - first) / step_ms));
    if (pointerType === "mouse" && button === 0) select(first + index * step_ms);
  });

  const axis = { stroke: color("dim"), font: FONT, ticks: { show: false }, grid: { stroke: color("line"), width: 1 } };
  /** @type {(ms: number) => string} */
  const timeLabel = (ms) => (hour(ms) === "00:00" ? calendar(ms) : hour(ms));
  return new uPlot({
    width: element.clientWidth,
    height: HEIGHT,
    ms: 1,
    padding: [10, 20, 0, 0],
    legend: { show: false },
    cursor: { y: false, points: { show: false }, drag: { x: false, y: false } },
    hooks: { setCursor: [describeNearest], draw: [drawMark], ready: [selectOnClick] },
    scales: {
      x: { range: () => [first, first + starts.length * step_ms] },
      y: { range: (_, _min, max) => [0, Math.max(1, max * 1.1)] },
    },
    axes: [
      { ...axis, size: 28, space: 64, incrs: TIME_STEPS, grid: { show: false }, values: (_, ticks) => ticks.map(timeLabel) },
      { ...axis, size: 76, space: 36, incrs: kind.steps, values: (_, ticks) => ticks.map(kind.label) },
    ],
    series: [{}, ...series],
  }, [starts.map((start) => start + step_ms / 2), ...values], element);
}
