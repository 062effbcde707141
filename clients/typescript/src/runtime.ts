// The interface through which a worker uses an app.

import type { Settings } from "./client/settings.js";
import type { Controls } from "./execute.js";
import type { Outbox } from "./outbox/outbox.js";
import type { History, Outcome, RemoteError, Start, Versions } from "./protocol.js";
import type { Storage } from "./storage.js";
import type { Implementation } from "./task.js";

/** A registered symbol, because the application and the command can load separate copies of this package. */
export const RUNTIME = Symbol.for("taskd-worker.runtime");

/** A property of `globalThis` in the processes that `taskd-worker` loads an app into. */
export const IS_WORKER = Symbol.for("taskd-worker.is-worker");

/** Everything that the supervisor needs to know about an app. */
export interface Description {
  name?: string;
  kinds: string[];
  versions?: Versions;
  /** The queue of each kind. */
  queues?: Record<string, string>;
  /** The kinds that are defined with `onLost: "fail"`. */
  atMostOnce?: string[];
  captureLogs?: boolean;
  /** True if the captured logs are sent to the cluster while their attempts run. */
  hasLiveLogs?: boolean;
  /** True if each attempt has a span. */
  hasSpans?: boolean;
  hasOutbox?: boolean;
  /** True if the app accepts references, and can return large values. */
  hasLargeValues?: boolean;
  /**
   * True if the process that has loaded the app downloads values, and passes large ones to the supervisor.
   */
  hasTransfers?: boolean;
  /** True if the app parks its workflow functions. */
  parks?: boolean;
  /** True if decisions do not occupy the slots of tasks. */
  hasDecisionSlots?: boolean;
  /** True if the cluster pauses a schedule once the app no longer declares it. */
  pausesUndeclared?: boolean;
  schedules: [name: string, body: object][];
  settings: Settings;
}

/** The means by which a worker retains a workflow function between decisions. An older app ignores it. */
export interface Parking {
  /**
   * The function that the previous decision has parked. If it is set, the start has only the changes to the
   * history since then. A decision that succeeds replaces it with the function to retain, if any.
   */
  parked: object | undefined;
  /** Returns the whole history, in case the function cannot be resumed. */
  whole(): History;
}

/** The optional members, here and in `Description`, are missing if the app has loaded an older version. */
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
  /** Runs an attempt. Never rejects. Only the test mode passes `stub`. */
  execute(start: Start, controls: Controls, stub?: Implementation, parking?: Parking): Promise<Outcome>;
  /** Replays one of the app's workflows without effects. Resolves to the reason why it could not continue. */
  check?(start: Start, storage?: Storage): Promise<RemoteError | undefined>;
}
