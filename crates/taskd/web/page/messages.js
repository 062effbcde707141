// Parses messages of the server whose meaning has no field in the API. No other module depends on their wording.

const SNOOZED = "snoozed; does not count toward the attempt limit";

/** The first words of a reason that are not names. */
const COMMON_WORD = /^(step|its?|the|an?|all|no|every|attempt|task|node|lock|limit|quota|per-node|dependency|waiting|scheduled|checking|cancellation|held|acquired|placement|removed|disabled|state|cannot) /;

/** Returns true if the attempt's handler postponed its task. The API reports this as a failure with a fixed message.
 * @type {(how: AttemptEnd) => boolean} */
export const snoozed = (how) => /** @type {{ failed?: { message: string } } | undefined} */ (how)?.failed?.message === SNOOZED;

/** Returns true if the message of an event reports that a task has returned to the queue.
 * @type {(message: string) => boolean} */
export const isRequeued = (message) => / again/.test(message);

/** Returns the name of the parameter that an error rejects, if it names one.
 * @type {(message: string) => string | undefined} */
export const rejectedParameter = (message) => /\bparameter "?([a-z]\w*)/.exec(message)?.[1];

/** Splits a summary of the cluster status after the uppercase words that name its health. Returns null if it has none.
 * @type {(summary: string) => [health: string, rest: string] | null} */
export function splitSummary(summary) {
  const [health] = /^[A-Z ]+[A-Z]\b/.exec(summary) ?? [];
  return health ? [health, summary.slice(health.length)] : null;
}

/** Capitalizes a reason, unless it starts with a name.
 * @type {(reason: string) => string} */
export const capitalized = (reason) => reason.replace(COMMON_WORD, (word) => word.charAt(0).toUpperCase() + word.slice(1));

/** Capitalizes and terminates a message that does not start with a name.
 * @type {(message: string) => string} */
export const sentence = (message) => `${message.charAt(0).toUpperCase()}${message.slice(1).replace(/\.$/, "")}.`;

/** Returns true if the source of a failure group is a job or a schedule.
 * @type {(source?: string) => boolean} */
export const isPlannedSource = (source = "") => /^(job|schedule) /.test(source);

/** Returns true if an effect of a cancellation is that cleanups run.
 * @type {(effect: string) => boolean} */
export const isCleanupEffect = (effect) => /\bcleanups?\b/.test(effect);

/** Returns true if a hint ends a delay.
 * @type {(hint?: string) => boolean} */
export const isRunNow = (hint = "") => hint.includes("taskd task run-now ");

/** Returns the warning in a hint that names the steps that a retry keeps although they precede a rollback.
 * @type {(hint: string) => string | undefined} */
export const keptStepsWarning = (hint) =>
  /a rollback can restore outdated data, because a retry does not repeat [^;]+/.exec(hint)?.[0];

/** Returns true if a warning of a bulk retry concerns rollbacks, and not tasks that may be missing.
 * @type {(warning: string) => boolean} */
export const isRollbackWarning = (warning) => /\ba rollback\b/.test(warning);

/** Returns true if a warning of a bulk retry concerns a changed schedule or job, or a repaired run.
 * @type {(warning: string) => boolean} */
export const isChangeWarning = (warning) => /a retry (keeps the old definition|repeats work)/.test(warning);

/** Removes the command for one run from the description of a change.
 * @type {(reason: string) => string} */
export const withoutResume = (reason) => reason.replace(/; to use the change and keep .*/, "");

/** Returns true if a schedule's run waits because it polls, and not for a slot.
 * @type {(waiting: string) => boolean} */
export const isPolling = (waiting) => waiting.includes(" is polling ");

/** Returns true if a hint is a command, and not a sentence.
 * @type {(hint: string) => boolean} */
export const isCommand = (hint) => hint.startsWith("taskd ");

/** Returns true if a hint shows, retries, expedites or signals a run.
 * @type {(hint: string) => boolean} */
export const isRunAction = (hint) => /^taskd (job status \w+|task retry \w+|task run-now \w+|task signal .+)$/.test(hint);

/** Returns the ID of the task that a hint refers to, if the hint only explains that task.
 * @type {(hint: string) => string | undefined} */
export const explainedTask = (hint) => /^(?:see )?taskd task why ([0-9a-f]+)$/.exec(hint)?.[1];

/** Returns the error in the note of a suspended workflow.
 * @type {(note: string) => string} */
export const suspensionCause = (note) => note.replace(/^the workflow is suspended .*?; last result: (failed: )?/, "");

/** Splits the hint for a suspended workflow into its advice and the ID of the task that has the traceback.
 * @type {(hint: string) => { hint: string, decision: string | undefined }} */
export function splitSuspensionHint(hint) {
  const found = /; see taskd task show (\w+)$/.exec(hint);
  return { hint: hint.slice(0, found?.index), decision: found?.[1] };
}
