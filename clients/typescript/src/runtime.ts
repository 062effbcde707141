// The interface through which a worker uses an app.

import type { Settings } from "./client/settings.js";
import type { Controls } from "./execute.js";
import type { Outcome, Start } from "./protocol.js";

/** A registered symbol, because the application and the command can load separate copies of this package. */
export const RUNTIME = Symbol.for("taskd-worker.runtime");

/** Everything that the supervisor needs to know about an app. */
export interface Description {
  kinds: string[];
  schedules: [name: string, body: object][];
  settings: Settings;
}

export interface Runtime {
  describe(): Description;
  /** Replaces the app's URL and removes its token. */
  redirect(url: string): void;
  /** Runs the startup hooks. */
  startUp(): Promise<void>;
  /** Runs an attempt. Never rejects. */
  execute(start: Start, controls: Controls): Promise<Outcome>;
}
