// The side effects of a cancellation or a retry, which its confirmation shows.
import { get, post } from "./api.js";
import { count } from "./format.js";
import { keptStepsWarning, sentence } from "./messages.js";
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

/** @type {(steps: string[]) => string} */
export const describeKept = (steps) =>
  `a rollback can restore outdated data, because resuming does not repeat ${steps.join(", ")}`;

/** Returns a warning if resuming a run keeps steps that precede a rollback. Only operators may request the
 * plan. If the request is rejected, the retry reports the reason.
 * @type {(id: string) => Promise<string | undefined>} */
export async function rollbackWarning(id) {
  try {
    if (s.me?.role !== "operator") {
      return keptStepsWarning(/** @type {Why} */ (await get(`tasks/${id}/why`)).remedy ?? "");
    }
    /** @type {ResumePlan} */
    const { kept_before_rollback: kept } = await post(`runs/${id}/resume`, { dry_run: true });
    return kept?.length ? describeKept(kept) : undefined;
  } catch (error) {
    if ([400, 404, 409].includes(/** @type {Problem} */ (error).status)) return undefined;
    throw error;
  }
}

/** Returns a warning about rollbacks for each job whose runs among these tasks need one.
 * @type {(tasks: Match[]) => Promise<string[]>} */
export async function retryEffects(tasks) {
  const effects = [];
  for (const job of new Set(tasks.flatMap((task) => task.job ?? []))) {
    for (const { id } of tasks.filter((task) => task.job === job)) {
      const warning = await rollbackWarning(id);
      if (!warning) continue;
      effects.push(`in job ${job}, ${warning}; to repeat steps, resume each run from its page`);
      break;
    }
  }
  return effects;
}

/** @type {(effects: string[]) => Html} */
export const effectList = (effects) => (effects.length === 0 ? nothing
  : html`<ul class="effects" aria-label="Effects on other work">${effects.map((effect) => html`<li>${named(sentence(effect))}</li>`)}</ul>`);
