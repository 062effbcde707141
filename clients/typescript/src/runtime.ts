// The interface through which a worker uses an app.

import type { Settings } from "./client/settings.js";
import type { Controls } from "./execute.js";
import type { Outbox } from "./outbox/outbox.js";
import type { Outcome, Start } from "./protocol.js";

/** A registered symbol, because the application and the command can load separate copies of this package. */
export const RUNTIME = Symbol.for("taskd-worker.runtime");

/** Everything that the supervisor needs to know about an app. */
export interface Description {
  kinds: string[];
  /** The queue of each kind. */
  queues?: Record<string, string>;
  /** The kinds that are defined with `onLost: "fail"`. */
  atMostOnce?: string[];
  captureLogs?: boolean;
  /** True if each attempt has a span. */
  hasSpans?: boolean;
  hasOutbox?: boolean;
  schedules: [name: string, body: object][];
  settings: Settings;
}

/** The optional members, here and in `Description`, are missing if the application has loaded version 0.3. */
export interface Runtime {
  outbox?: Outbox | undefined;
  describe(): Description;
  /** Replaces the app's URL and removes its token. */
  redirect(url: string): void;
  /** Runs the startup hooks. */
  startUp(): Promise<void>;
  /** Runs all shutdown hooks. Rejects with an `AggregateError` if any of them failed. */
  shutDown?(): Promise<void>;
  /** Returns the attempt that the calling code originates from, which may have finished. */
  current?(): Start | undefined;
  /** Runs an attempt. Never rejects. */
  execute(start: Start, controls: Controls): Promise<Outcome>;
}
