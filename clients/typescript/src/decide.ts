// Makes one decision of a workflow: resumes its parked function, or else replays it.

import type { Client } from "./backend.js";
import { encodeResult } from "./codec.js";
import type { Definition } from "./definition.js";
import type { Defaults } from "./edition.js";
import { Flow } from "./flow.js";
import { argumentsOf, parsePayload } from "./payload.js";
import type { Decision, History, Start } from "./protocol.js";
import { Replay } from "./replay/replay.js";
import { decodingProblem } from "./replay/results.js";
import type { Parking } from "./runtime.js";
import type { Storage } from "./storage.js";

/**
 * A decision, with the code that makes it.
 *
 * @internal
 */
export interface DecisionRequest {
  readonly definition: Definition;
  readonly client: Client;
  readonly defaults: Defaults;
  readonly start: Start;
  readonly args: unknown[];
  readonly storage: Storage | undefined;
  readonly isCheck?: boolean;
  /** Set if the worker can retain the function. */
  readonly parking?: Parking | undefined;
}

/** The content of `Parking.parked`. */
interface Parked {
  readonly replay: Replay;
  /** The payload with which the function was called. */
  readonly payload: string;
}

/**
 * Resolves to the decision. Rejects with the error of a bug in the function.
 *
 * @internal
 */
export async function decide(request: DecisionRequest): Promise<Decision> {
  const { definition, client, defaults, start, storage, isCheck = false } = request;
  const { kind, handler, version = 1 } = definition;
  const parking = defaults.parks ? request.parking : undefined;
  const parked = parking?.parked as Parked | undefined;
  // An older worker cannot upload values.
  const supported = (history: History): History =>
    history.has_storage && !storage ? { ...history, has_storage: false } : history;
  const received = supported(start.workflow as History);
  const createReplay = (abandoned?: Replay): Replay => {
    const history = parking && parked ? supported(parking.whole()) : received;
    return new Replay(kind, history, version, defaults, { isCheck, mayPark: Boolean(parking), abandoned });
  };
  const run = (replay: Replay, args: unknown[]): Promise<Decision> =>
    replay.decide(
      () => handler(new Flow(replay, client, definition), ...args),
      (result) => encodeOwnResult(request, result, received.has_storage ?? false),
      storage,
    );

  const isResumed = parked?.payload === start.payload && start.attempt.number === 1;
  let replay = isResumed && parked.replay.extend(received) ? parked.replay : createReplay();
  let { args } = request;
  let decision: Decision | undefined;
  // Each reason to abandon a replay applies only once to a call or a step.
  while (!decision) {
    try {
      decision = await run(replay, args);
    } catch (error) {
      if (!replay.isAbandoned && !replay.sizes.refute(error)) throw error;
      replay = createReplay(replay);
      // The abandoned call may have modified its arguments.
      args = argumentsOf(parsePayload(start.payload, client.codec), start, client.codec);
    }
  }
  if (parking)
    parking.parked = replay.isResumable ? ({ replay, payload: start.payload } satisfies Parked) : undefined;
  return decision;
}

function encodeOwnResult(
  { definition, client, defaults }: DecisionRequest,
  result: unknown,
  hasStorage: boolean,
): string {
  const text = encodeResult(result, client.codec, hasStorage);
  const problem = defaults.validatesResults ? decodingProblem(text, client.codec) : undefined;
  if (problem) throw new TypeError(`the workflow ${definition.kind} returned an invalid result: ${problem}`);
  return text ?? "null";
}
