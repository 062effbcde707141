// The effects of a cancellation on other work, which every confirmation shows.
import { get } from "./api.js";
import { count } from "./format.js";
import { sentence } from "./messages.js";
import { named } from "./parts.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const CONCURRENT_PREVIEWS = 4;
const PREVIEW_LEVEL = 5; // the feature level from which every leader reports effects
const UNKNOWN = "workflows, runs and tasks that depend on the cancelled work may also end; the cluster did not report which";

/** Returns the effects in the count of a bulk cancellation. An older leader omits them, which must not read as "no effects".
 * @type {(counted: BulkDone) => string[]} */
export const countedEffects = ({ effects }) => effects ?? ((s.status?.level ?? 0) < PREVIEW_LEVEL ? [UNKNOWN] : []);

/** Returns the effects of cancelling these tasks. A failed preview does not prevent the cancellation.
 * @type {(ids: string[]) => Promise<string[]>} */
export async function previewEffects(ids) {
  /** @type {Map<string, number>} */
  const tasksByEffect = new Map();
  const remaining = [...ids];
  let hasFailed = false;
  const previewRemaining = async () => {
    for (let id = remaining.pop(); id && !hasFailed; id = remaining.pop()) {
      try {
        /** @type {BulkDone} */
        const { effects = [] } = await get(`tasks/${id}/cancel-preview`);
        for (const effect of effects) tasksByEffect.set(effect, (tasksByEffect.get(effect) ?? 0) + 1);
      } catch {
        hasFailed = true;
      }
    }
  };
  await Promise.all(Array.from({ length: CONCURRENT_PREVIEWS }, previewRemaining));
  // Tasks can share a workflow or a dependent, so the numbers in their effects cannot be added.
  /** @type {(tasks: number) => string} */
  const scope = (tasks) => (ids.length === 1 ? "" : `for ${tasks > 1 ? "each of " : ""}${count(tasks)} of these tasks: `);
  return [...[...tasksByEffect].map(([effect, tasks]) => scope(tasks) + effect), ...(hasFailed ? [UNKNOWN] : [])];
}

/** @type {(effects: string[]) => Html} */
export const effectList = (effects) => (effects.length === 0 ? nothing
  : html`<ul class="effects" aria-label="Effects on other work">${effects.map((effect) => html`<li>${named(sentence(effect))}</li>`)}</ul>`);
