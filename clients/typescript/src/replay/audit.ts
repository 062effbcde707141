// Detects replays whose result may be wrong.
//
// A replay that adds a step or a cleanup, or that ends the workflow, must reach every recorded step and cleanup. Values are exempt,
// because a retry of a workflow retains those that follow the steps that it removes.
//
// A workflow that returns or restarts must account for every message that it has received. The loser of a race may already have acted
// on its message, so the message cannot go back to its topic. The check waits for the end, because awaiting a loser revives it.

import { describeError } from "../errors.js";
import type { Branch } from "./branch.js";
import { warn } from "./output.js";
import type { Wait } from "./waits.js";

const LISTED_NAMES_MAX = 10;

/** The workflow kinds and the topics that this process has warned about. */
const warned = new Set<string>();

/** The checks of one replay. A violation throws its error if the app is strict, and is otherwise logged. */
export class Audit {
  readonly #kind: string;
  readonly #id: string;
  readonly #unreached = new Set<string>();
  readonly #dropped = new Set<string>();
  readonly #isStrict: boolean;
  #firstEffect: { action: string; place: unknown } | undefined;

  constructor(kind: string, id: string, isStrict: boolean) {
    this.#kind = kind;
    this.#id = id;
    this.#isStrict = isStrict;
  }

  /** Begins a decision, whose history has these further steps and cleanups. */
  expect(names: readonly string[]): void {
    for (const name of names) if (!this.#dropped.has(name)) this.#unreached.add(name);
    this.#firstEffect = undefined;
  }

  reach(name: string): void {
    this.#unreached.delete(name);
  }

  drop(name: string): void {
    this.reach(name);
    this.#dropped.add(name);
  }

  /** Records an effect for `checkPath`. The function can still reach the recorded steps after it. */
  noteEffect(action: string, place: () => unknown): void {
    if (this.#unreached.size > 0) this.#firstEffect ??= { action, place: place() };
  }

  checkPath(): void {
    const [first, ...others] = this.#unreached;
    if (first === undefined || !this.#firstEffect) return;
    const { action, place } = this.#firstEffect;
    const name = JSON.stringify(first);
    const more = others.length > 0 ? ` and ${others.length} more` : "";
    const error = new Error(
      `the replay ${action}, but has not reached the recorded step ${name}${more}: restore the ` +
        `earlier path and change it with flow.version, or call flow.drop(${name})`,
    );
    error.stack = String(error) + framesOf(place);
    this.#violate("path", error);
  }

  /** Reports the messages that only losers and unawaited promises have received. `readers` has the promises of each receive. */
  checkMessages(
    readers: ReadonlyMap<string, readonly Branch[]>,
    handlers: readonly Wait[],
    restarts: boolean,
  ): void {
    const lost = [...readers].filter(
      ([name, branches]) =>
        !this.#dropped.has(name) && branches.every((branch) => !branch.hasSubscriber || branch.isLoser),
    );
    const discarded = lost.find(([, branches]) => lossOf(branches, handlers, restarts));
    const [first, branches = []] = discarded ?? lost[0] ?? [];
    if (first === undefined) return;
    const name = JSON.stringify(first);
    const more = lost.length > 1 ? ` and ${lost.length - 1} more` : "";
    const [taker, hint] = branches.some(({ isLoser }) => isLoser)
      ? ["the loser of a race", "await the loser, race only the receives"]
      : ["a promise that nothing awaits", "await it"];
    const problem =
      `${taker} has taken the message of the step ${name}${more}, and ` +
      `${lossOf(branches, handlers, restarts) ?? "may not have handled it"}: ${hint}, or call flow.drop(${name})`;
    this.#reportMessage(problem, discarded !== undefined);
  }

  /** Reports an unawaited branch that the end of the function interrupts. Any message that preceded its wait may have been passed to it. */
  checkHandlers(handlers: readonly Wait[], restarts: boolean): void {
    const first = handlers
      .flatMap(({ branch, names }) => (branch.isLoser ? [] : names))
      .find((name) => !this.#dropped.has(name));
    if (first === undefined) return;
    const name = JSON.stringify(first);
    const problem =
      `the function ${restarts ? "restarts" : "returns"} while a branch waits for the step ${name}, and ` +
      `may be handling a message: await the branch, or call flow.drop(${name})`;
    this.#reportMessage(problem, restarts);
  }

  reportDirectCall(kind: string): void {
    const message =
      `the task ${kind} is called as a function, so every replay runs it again: ` +
      "use flow.run(name, task.step(...))";
    this.#violate(kind, new Error(message));
  }

  reportUnhandled(error: unknown): void {
    if (this.#isStrict) throw error;
    const { message, traceback = message } = describeError(error);
    const problem = "a branch has an unhandled error (with an edition, this stops the workflow)";
    this.#warn("branch", `${problem}: ${traceback}`);
  }

  reportIgnored(name: string): void {
    const step = JSON.stringify(name);
    this.#warn("ignored", `the function returns without handling the failure of the step ${step}`);
  }

  reportWithheld(name: string): void {
    const reason = "the function has returned, and its branch has lost a race";
    this.#warn("withheld", `the step ${JSON.stringify(name)} does not start, because ${reason}`);
  }

  reportCancelled(names: readonly string[]): void {
    if (names.length === 0) return;
    const listed = names.toSorted().slice(0, LISTED_NAMES_MAX);
    const more = names.length > listed.length ? ` and ${names.length - listed.length} more` : "";
    const steps = listed.map((name) => JSON.stringify(name)).join(", ") + more;
    const hint = "wait for them before flow.restart()";
    this.#warn("cancelled", `the restart cancels the unfinished steps ${steps}: ${hint}`);
  }

  reportNotUnwound(hint: string): void {
    this.#warn("unwinding", `the restart skips any finally blocks that the function has yet to run: ${hint}`);
  }

  reportChangedArguments(name: string): void {
    const step = JSON.stringify(name);
    const hint = "make the arguments deterministic, or use flow.version to change them";
    this.#warn(
      "arguments",
      `the arguments of the step ${step} differ from those that were recorded: ${hint}`,
    );
  }

  /** Unlike other warnings, one about a message is logged for each workflow. */
  #reportMessage(problem: string, isViolation: boolean): void {
    if (isViolation && this.#isStrict) throw new Error(problem);
    this.#warnAlways(isViolation ? `${problem} (with an edition, this suspends the workflow)` : problem);
  }

  #violate(topic: string, error: Error): void {
    if (this.#isStrict) throw error;
    this.#warn(topic, `${error.message} (with an edition, this suspends the workflow)${framesOf(error)}`);
  }

  #warn(topic: string, message: string): void {
    const key = `${this.#kind} ${topic}`;
    if (!warned.has(key)) this.#warnAlways(message);
    warned.add(key);
  }

  #warnAlways(message: string): void {
    warn(`workflow ${this.#kind} ${this.#id}: ${message}`);
  }
}

/** Describes the loss of a message, unless its readers may have handled it, as a loop until a deadline does. */
function lossOf(
  readers: readonly Branch[],
  handlers: readonly Wait[],
  restarts: boolean,
): string | undefined {
  const members = readers.flatMap((reader) => reader.losingMembers());
  if (members.some(({ hasResult }) => hasResult)) return "its result is discarded";
  // A return also abandons the unread messages, but a restart must retain them all.
  const isIncomplete = (member: Branch): boolean =>
    member.hasWithheldTask ||
    member.isRejected ||
    handlers.some(({ branch }) => branch.losingMembers().includes(member));
  const isUnhandled = members.some(isIncomplete) || !readers.some(({ hasSubscriber }) => hasSubscriber);
  return restarts && isUnhandled ? "the restart would discard it" : undefined;
}

/** Returns the stack of an error without its message. */
function framesOf(error: unknown): string {
  const stack = error instanceof Error ? (error.stack ?? "") : "";
  return /\n {4}at .*/s.exec(stack)?.[0] ?? "";
}
