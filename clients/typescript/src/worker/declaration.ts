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
  pause_undeclared: boolean;
}

/** Returns the declaration of a worker that loads `target` and runs `kinds`, unless it would be incomplete. */
export function declarationOf(app: Description, target: string, kinds: string[]): Declaration | undefined {
  if (app.name === undefined || app.schedules.length > SCHEDULES_MAX) return undefined;
  const selected = new Set(kinds);
  return {
    name: app.name,
    entry_point: createHash("sha256").update(moduleName(target)).digest("hex").slice(0, 16),
    other_kinds: app.kinds.filter((kind) => !selected.has(kind)).slice(0, KINDS_MAX),
    schedules: app.schedules.map(([name]) => name).sort(),
    pause_undeclared: app.pausesUndeclared ?? false,
  };
}
