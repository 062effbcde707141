// The chart of finished tasks on the overview, as the current leader has counted them.
import { now } from "./api.js";
import { count, hour } from "./format.js";
import { draw, s } from "./store.js";
import { html, nothing, svg } from "./vendor/lit-html.js";

const MINUTE = 60_000;
const MINUTES = 60;
const HEIGHT = 64;
const BAR_MIN = 2; // keeps one failure visible among thousands of tasks

/** The index of the minute under the pointer. */
let pointedAt = -1;

/** @type {(minute: FinishedTasks) => number} */
const total = ({ succeeded, failed }) => succeeded + failed;

/** @type {() => FinishedTasks[]} */
function lastHour() {
  const byStart = new Map(s.finished?.map((minute) => [minute.at_ms, minute]));
  const first = (Math.floor(now() / MINUTE) - MINUTES + 1) * MINUTE;
  return Array.from({ length: MINUTES }, (_, index) => first + index * MINUTE)
    .map((at_ms) => byStart.get(at_ms) ?? { at_ms, succeeded: 0, failed: 0 });
}

/** @param {On<Element, PointerEvent>} event */
function point({ type, clientX, currentTarget }) {
  const { left, width } = currentTarget.getBoundingClientRect();
  pointedAt = type === "pointerleave" ? -1 : Math.floor((MINUTES * (clientX - left)) / width);
  draw();
}

/** @type {() => Html} */
export function throughput() {
  // A leader before release 0.6 reports no counts, which must not read as zero.
  if (!s.finished?.length) return nothing;
  const minutes = lastHour();
  const peak = Math.max(...minutes.map(total));
  const pointed = minutes[pointedAt];
  /** @type {(outcome: "succeeded" | "failed") => string} */
  const sum = (outcome) => count((pointed ? [pointed] : minutes).reduce((all, one) => all + one[outcome], 0));
  /** @type {(index: number, tasks: number, style: string) => Html} */
  const bar = (index, tasks, style) => {
    if (tasks === 0) return nothing;
    const height = Math.max(BAR_MIN, (HEIGHT * tasks) / peak);
    return svg`<rect class=${style} x=${index + 0.1} y=${HEIGHT - height} width="0.8" height=${height} />`;
  };
  return html`<section class="throughput">
    <div class="heading">
      <h2>Tasks per minute</h2> <span class="dim">peak ${count(peak)}</span>
      <p class="totals">
        <span class="key succeeded">${sum("succeeded")} succeeded</span>
        <span class="key failed">${sum("failed")} failed</span>
      </p>
    </div>
    <svg width="100%" height=${HEIGHT} viewBox="0 0 ${MINUTES} ${HEIGHT}" preserveAspectRatio="none"
      role="img" aria-label="Bar chart of successful and failed tasks in the last hour"
      @pointerdown=${point} @pointermove=${point} @pointerleave=${point}>
      ${pointed ? svg`<rect class="pointed" x=${pointedAt} width="1" height=${HEIGHT} />` : nothing}
      ${minutes.map((minute, index) => [bar(index, total(minute), "used"), bar(index, minute.failed, "bad")])}
    </svg>
    <p class="axis dim">
      <time>${hour(minutes[0].at_ms)}</time>
      <span>${pointed ? `At ${hour(pointed.at_ms)}` : "Last hour, under this leader"}</span>
      <time>${hour(now())}</time>
    </p>
  </section>`;
}
