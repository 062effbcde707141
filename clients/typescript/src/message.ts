// Validates and serializes a message for a workflow.

import { type Codec, encodeValue } from "./codec.js";
import { checkStepName } from "./definition.js";
import { randomId } from "./id.js";
import { MESSAGE_BYTES_MAX } from "./protocol.js";

export interface Message {
  readonly topic: string;
  /** The value, as JSON. */
  readonly text: string;
  /** Makes the request safe to repeat. */
  readonly key: string;
}

export function createMessage(
  topic: string,
  value: unknown,
  options: { key?: string | undefined },
  codec: Codec | undefined,
): Message {
  const { key = randomId(), ...unknown } = options;
  if (typeof options !== "object" || Object.keys(unknown).length > 0)
    throw new TypeError(`send ${topic}: expected options such as { key: "request-7" }`);
  checkStepName(topic, "topic");
  checkStepName(key, "key");
  return { topic, key, text: encodeValue(value, `the message for ${topic}`, MESSAGE_BYTES_MAX, codec) };
}
