// The declaration by which the leader finds the schedules that an app no longer has.

import { createHash } from "node:crypto";

import type { Description } from "../runtime.js";
import { moduleName } from "./project.js";

// The limits of the worker protocol.
const KINDS_MAX = 1024;
const SCHEDULES_MAX = 1024;

/** The field `app` of the worker protocol. */
export interface Declaration {
  name: string;
  entry_point: string;
  other_kinds: string[];
  schedules: string[];
  schedules_digest: string;
  pause_undeclared: boolean;
}

/** Returns the declaration of a worker that loads `target` and runs `kinds`, unless it would be incomplete. */
export function declarationOf(app: Description, target: string, kinds: string[]): Declaration | undefined {
  const selected = new Set(kinds);
  const otherKinds = app.kinds.filter((kind) => !selected.has(kind));
  if (app.name === undefined || app.schedules.length > SCHEDULES_MAX || otherKinds.length > KINDS_MAX)
    return undefined;
  return {
    name: app.name,
    entry_point: digestOf(moduleName(target)),
    other_kinds: otherKinds,
    schedules: app.schedules.map(([name]) => name).sort(),
    schedules_digest: digestOf(String(app.schedules.map((entry) => JSON.stringify(entry)).sort())),
    pause_undeclared: app.pausesUndeclared ?? false,
  };
}

function digestOf(text: string): string {
  return createHash("sha256").update(text).digest("hex").slice(0, 16);
}
