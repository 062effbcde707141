// The defaults that an edition selects. strict-replay.test.ts covers strict replay, and telemetry.test.ts covers spans.

import assert from "node:assert/strict";
import { describe, it } from "node:test";

import { App, type AppOptions } from "taskd-worker";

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
    assert.deepEqual(describeApp({ edition: "0.6" }), { kinds, captureLogs: true });
    assert.deepEqual(describeApp({ edition: "0.7" }), { kinds, captureLogs: true });
    assert.deepEqual(describeApp({ edition: "0.5", captureLogs: false }), { kinds, captureLogs: false });
  });

  it("rejects an unknown edition", () => {
    for (const edition of ["0.4", "0.8", "", 0.5] as never[])
      assert.throws(
        () => new App("shop", { edition }),
        /unknown edition .* supports '0\.5' or '0\.6' or '0\.7'/,
      );
  });
});
