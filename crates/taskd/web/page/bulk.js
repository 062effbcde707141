// The results of bulk actions.
import { plural } from "./format.js";

const REFUSED_MAX = 100;

/** @type {Record<string, string | undefined>} */
const REASONS = {
  archived: "in the archive",
  changed: "that changed after the count",
  denied: "that you are not permitted to submit",
  limit: "over the limit of the queue, a quota or the task log",
  no_payload: "in the archive without a reusable payload",
  step: "in runs (steps are retried through their run)",
};

/**
 * Returns sentences about the tasks that a result does not include.
 * @type {(result: BulkDone) => string[]}
 */
export const omissions = ({ omitted = {}, warnings = [] }) => [
  ...Object.entries(omitted).map(([reason, number]) => `Not included: ${plural(number, "task")} ${REASONS[reason] ?? "for other reasons"}`),
  ...warnings.map((warning) => `Warning: ${warning}`),
];

/**
 * Sends a request and its continuations, and adds up the results.
 * @type {(send: BulkPage, fields: object) => Promise<BulkDone>}
 */
export async function allPages(send, fields) {
  const total = await send(undefined, fields);
  const omitted = total.omitted ?? {};
  while (total.next) {
    const page = await send(total.next, fields);
    total.matched += page.matched;
    total.done += page.done;
    total.refused.push(...page.refused);
    total.refused_more += page.refused_more + total.refused.splice(REFUSED_MAX).length;
    for (const [reason, number] of Object.entries(page.omitted ?? {})) omitted[reason] = (omitted[reason] ?? 0) + number;
    total.warnings = [...new Set([...(total.warnings ?? []), ...(page.warnings ?? [])])];
    total.next = page.next;
  }
  return { ...total, omitted };
}
