// The defaults that an edition selects. strict-replay.test.ts covers strict replay.

import assert from "node:assert/strict";
import { describe, it } from "node:test";

import { App, type AppOptions, Snooze } from "taskd-worker";

function describeApp(options: AppOptions): { kinds: string[]; captureLogs: boolean } {
  const app = new App("shop", options);
  app.task("charge", () => undefined);
  const runtime = Reflect.get(app, Symbol.for("taskd-worker.runtime")) as () => {
    describe(): ReturnType<typeof describeApp>;
  };
  const { kinds, captureLogs } = runtime.call(app).describe();
  return { kinds, captureLogs };
}

describe("editions", () => {
  it("selects defaults that options override, and keeps the kinds", () => {
    const kinds = ["shop.charge"];
    assert.deepEqual(describeApp({}), { kinds, captureLogs: false });
    assert.deepEqual(describeApp({ edition: "0.5" }), { kinds, captureLogs: true });
    assert.deepEqual(describeApp({ edition: "0.5", captureLogs: false }), { kinds, captureLogs: false });
  });

  it("runs each attempt in a span, if the app has an edition", async (t) => {
    const events: unknown[] = [];
    const span = {
      setStatus: (status: unknown) => events.push(status),
      recordException: ({ message }: Error) => events.push(message),
      end: () => events.push("end"),
    };
    const startActiveSpan = (name: string, options: unknown, run: (span: unknown) => unknown): unknown => {
      events.push([name, options]);
      return run(span);
    };
    const key = Symbol.for("opentelemetry.js.api.1");
    Reflect.set(globalThis, key, { trace: { getTracer: () => ({ startActiveSpan }) } });
    t.after(() => Reflect.deleteProperty(globalThis, key));
    async function charge(options: AppOptions): Promise<string> {
      const app = new App("shop", options);
      app.testing();
      const errors = [new RangeError("no funds"), new Snooze(1)];
      const task = app.task(
        "charge",
        { retries: 1 },
        () => errors.length > 0 && Promise.reject(errors.shift()),
      );
      const handle = await task.submit();
      await handle.result();
      return handle.id;
    }
    await charge({});
    assert.equal(events.length, 0);
    const attributes = {
      "messaging.system": "taskd",
      "messaging.operation.type": "process",
      "messaging.destination.name": "shop.charge",
      "messaging.message.id": await charge({ edition: "0.5" }),
    };
    const start = (n: number): unknown => [
      "shop.charge",
      { kind: 4, attributes: { ...attributes, "taskd.attempt": n } },
    ];
    const failure = [{ code: 2, message: "RangeError" }, "no funds"];
    assert.deepEqual(events, [start(1), ...failure, "end", start(2), "end", start(3), "end"]);
  });

  it("rejects an unknown edition", () => {
    for (const edition of ["0.4", "0.6", "", 0.5] as never[])
      assert.throws(() => new App("shop", { edition }), /unknown edition .* supports '0\.5'/);
  });
});
