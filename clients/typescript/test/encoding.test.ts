// The short forms of events and ends carry the same data as the general ones.

import assert from "node:assert/strict";
import { once } from "node:events";
import { Readable } from "node:stream";
import { it } from "node:test";

import { randomId } from "../dist/id.js";
import { shorten } from "../dist/json.js";
import type { End, Outcome } from "../dist/protocol.js";
import { Ledger } from "../dist/worker/ledger.js";
import { type Event, formatEvent, type Line, parseEvent, readEvents } from "../dist/worker/messages.js";

const RESULTS = [undefined, "null", '""', JSON.stringify({ "a b": ["=+ \n\r\u2028é😀\\"] })];
const OUTCOMES: Outcome[] = [
  ...RESULTS.map((result): Outcome => ({ outcome: "succeeded", result })),
  {
    outcome: "succeeded",
    decision: { version: 1, seen: 0, values: {}, cleanups: [], steps: [], wait: { all: ["a"] } },
  },
  { outcome: "failed", permanent: true, error: { message: "two\nlines" } },
  { outcome: "declined" },
];

const defined = (value: object): unknown => JSON.parse(JSON.stringify(value));

it("passes each event as one line", () => {
  const key = `${randomId()}.12`;
  const ends = OUTCOMES.map((outcome): Line => ({ type: "end", key, outcome }));
  for (const event of [{ type: "started", key } as const, { type: "heartbeat" } as const, ...ends]) {
    const [line = "", ...rest] = formatEvent(event).split("\n");
    assert.deepEqual([defined(parseEvent(line)), rest], [defined(event), [""]]);
  }
});

it("reads events and values from chunks of any size", async () => {
  const content = Buffer.from("é\n😀");
  const value = { type: "value", key: "key", position: 3 } as const;
  const end = { type: "end", key: "key", outcome: { outcome: "succeeded", result: '"é😀"' } } as const;
  const header = Buffer.from(formatEvent({ ...value, bytes: content.length }));
  const bytes = Buffer.concat([header, content, Buffer.from(formatEvent(end)), header, content]);
  for (let size = 1; size <= bytes.length; size++) {
    const chunks = [];
    for (let offset = 0; offset < bytes.length; offset += size)
      chunks.push(bytes.subarray(offset, offset + size));
    const stream = Readable.from(chunks);
    const events: Event[] = [];
    readEvents(stream, (event) => events.push(event));
    await once(stream, "end");
    assert.deepEqual(events, [{ ...value, content }, end, { ...value, content }]);
  }
});

it("serializes all fields of an end", () => {
  const attempt = { task: randomId(), number: 3 };
  for (const outcome of OUTCOMES) {
    for (const extra of [{}, { started_ms: 1_798_069_479_889 }, { started_ms: 1, checkpoint: "0" }]) {
      const end: End = { attempt, ...outcome, ...extra };
      const ledger = new Ledger();
      ledger.end("key", end);
      const { ends, endsBytes } = ledger.statement();
      const json = ends[0]?.[1] ?? "";
      assert.deepEqual([JSON.parse(json), endsBytes], [defined(end), Buffer.byteLength(json)]);
    }
  }
});

it("generates distinct IDs across refills of its buffer", () => {
  const ids = new Set(Array.from({ length: 1000 }, randomId));
  assert.equal(ids.size, 1000);
  for (const id of ids) assert.match(id, /^[0-9a-f]{32}$/);
});

it("cuts a message between words", () => {
  assert.equal(shorten("no space left", 13), "no space left");
  assert.equal(shorten("no space left", 10), "no…");
  assert.equal(shorten("ééééé", 8), "éé…");
});
