// Compares the versions of workflows that code defines with those that tasks require.

import type { Definition } from "./definition.js";
import { type Start, type Versions, VERSIONS_MAX } from "./protocol.js";

/**
 * Returns the reason why a task needs newer code. The leader also checks this, but a process can have been
 * replaced since the worker advertised its versions.
 *
 * @internal
 */
export function versionProblem(
  { kind, payload, step, workflow }: Start,
  definitions: ReadonlyMap<string, Definition>,
): string | undefined {
  if (workflow && !definitions.get(kind)?.version)
    return `this version of the app does not define ${kind} as a workflow`;
  const required = Object.entries(step?.versions ?? {});
  if (workflow) required.unshift([kind, workflow.version ?? submittedVersion(payload)]);
  for (const [workflowKind, needed] of required) {
    const version = definitions.get(workflowKind)?.version;
    if (version && version < needed)
      return `${workflowKind} needs version ${needed}, but this worker has ${version}`;
  }
  return undefined;
}

/** Returns the version of the code that has submitted a workflow. */
function submittedVersion(payload: string): number {
  return Number(/^\{"version":(\d{1,10}),"args":/.exec(payload)?.[1] ?? 1);
}

/** Returns the versions that a worker advertises for its processes, or `undefined` if it has no workflows. */
export function lowestVersions(processes: readonly Versions[]): Versions | undefined {
  const lowest = new Map<string, number>();
  for (const [kind, version] of processes.flatMap((versions) => Object.entries(versions)))
    lowest.set(kind, Math.min(version, lowest.get(kind) ?? version));
  return lowest.size > 0 ? Object.fromEntries([...lowest].slice(0, VERSIONS_MAX)) : undefined;
}
