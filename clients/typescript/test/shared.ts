// Behavior that must be the same on a cluster and in test mode.

import assert from "node:assert/strict";
import { it } from "node:test";

import { chain, group, ResultExpired, type Step, TaskFailed } from "taskd-worker";

import {
  add,
  app,
  echo,
  fail,
  headers,
  picky,
  poll,
  reindex,
  resume,
  row,
  sum,
  tenant,
  traced,
} from "./shop.js";

/** In test mode, this requires `eager: false`. */
export async function checkChainCancellation(): Promise<void> {
  const waiting = (key: string): Step<number> => add.using({ key: `chain-${key}`, delay: "1h" }).step(1, 1);
  const shared = await waiting("shared").submit();
  const flow = chain(waiting("first"), group([waiting("shared"), waiting("member")]), add.step(2, 2));
  const [handle, sibling] = await group([flow, waiting("sibling")]).submit();
  assert.ok(handle && sibling);
  await handle.cancel();
  await handle.cancel();
  // The keys return the tasks of the chain.
  for (const created of [await waiting("first").submit(), await waiting("member").submit(), handle])
    assert.equal((await created.status()).state, "cancelled");
  for (const other of [shared, sibling]) {
    assert.notEqual((await other.status()).state, "cancelled");
    await other.cancel();
  }
}

/** In test mode, this requires `eager: false`. */
export async function checkReminder(): Promise<void> {
  const remind = (item: number, version: number, debounce: string) =>
    reindex.using({ debounce }).submit(item, version);
  const first = await remind(10, 1, "1h");
  assert.equal((await remind(10, 2, "30d")).id, first.id);
  await remind(10, 3, "1ms");
  assert.equal(await first.result({ timeout: "30s" }), 30);
  const second = await remind(11, 1, "1h");
  await (await remind(11, 1, "1h")).cancel();
  await assert.rejects(second.result(), { state: "cancelled" });
}

export function itRunsTasks(): void {
  it("passes arguments and results unchanged", async () => {
    const value = JSON.parse('{"z": [1.5, null, true], "a": "é😀\\n\\u0000", "__proto__": 1}') as unknown;
    const large = '"\\'.repeat(60_000);
    assert.deepEqual(await (await echo.submit(value, large, undefined)).result(), [value, large]);
  });

  it("passes large values through a chain", async () => {
    const document = 'é"'.repeat(750_000);
    const handle = await chain(echo.step(document), echo.pipe(1)).submit();
    assert.deepEqual(await handle.result(), [[document], 1]);
  });

  it("retries with the checkpoint and the requested delay", async () => {
    const { startups, ...rest } = await (await resume.submit()).result();
    assert.deepEqual(rest, { attempt: 2, retriesLeft: 1, checkpoint: { page: 7 } });
    assert.ok(startups > 0);
  });

  it("reports failures with the remote stack", async () => {
    const cases: [how: string, attempts: number, expected: object][] = [
      [
        "twice",
        2,
        {
          state: "dead",
          type: "CardDeclined",
          message: "insufficient funds",
          stack: /On the worker:[^]*at decline [^]*Caused by: RangeError/,
        },
      ],
      ["permanently", 1, { type: "Fail", message: "no such card", state: "failed" }],
      [
        "aggregate",
        2,
        { type: "AggregateError", message: "refused", traceback: /Caused by: Error: refused/ },
      ],
      ["result", 1, { type: "RangeError", message: /^result exceeds/ }],
      ["surrogate", 2, { message: /^\ufffd😀+…$/u, traceback: /at decline/ }],
    ];
    for (const [how, attempts, expected] of cases) {
      const handle = await fail.submit(how);
      await assert.rejects(handle.result(), { name: "TaskFailed", id: handle.id, ...expected });
      assert.equal((await handle.status()).attempts, attempts, how);
    }
    await assert.rejects(app.handle("f".repeat(32)).result(), ResultExpired);
  });

  it("does not fail a task whose result is not JSON", async () => {
    assert.deepEqual(await (await row.submit(false)).result(), {
      at: "1970-01-01T00:00:00.000Z",
      sent: [null],
      id: "18446744073709551616",
      tags: ["a"],
    });
    const circular = await row.submit(true);
    await assert.rejects(circular.result(), { name: "TaskdError", message: /succeeded, but.*circular/ });
    assert.equal((await circular.status()).state, "succeeded");
    await assert.rejects((await chain(row.step(true), echo.pipe()).submit()).result(), {
      state: "failed",
      message: /circular/,
    });
  });

  it("retries only the listed errors and Retry", async () => {
    for (const [how, state] of Object.entries({ listed: "dead", retry: "dead", other: "failed" }))
      await assert.rejects((await picky.submit(how)).result(), { state, message: how });
  });

  it("snoozes without using a retry", async () => {
    assert.equal(await (await poll.submit(3)).result(), 1);
  });

  it("passes the headers of each submitter", async () => {
    const handles = await Promise.all([
      ...["a", "b"].map((name) => tenant.run(name, headers.submit)),
      headers.submit(),
    ]);
    assert.deepEqual(await app.results(handles), [
      { tenant: "a/shop.headers" },
      { tenant: "b/shop.headers" },
      {},
    ]);
  });

  it("pipes results through chains and groups", async () => {
    const members = Array.from({ length: 70 }, (_, index) => add.pipe(index));
    const flow = chain(add.step(1, 2), group(members), echo.pipe());
    assert.deepEqual(await (await flow.submit()).result(), [members.map((_, index) => 3 + index)]);
    assert.equal(await (await chain(add.step(1, 2), group([]), sum.pipe(5)).submit()).result(), 5);
    const broken = await chain(fail.step("permanently"), echo.pipe()).submit();
    await assert.rejects(
      broken.result(),
      (error) => error instanceof TaskFailed && error.state === "cancelled",
    );
  });

  it("returns the existing task for a key, also within a chain", async () => {
    const keyed = add.using({ key: (a) => `order-${a}` });
    const [first, second] = [await keyed.submit(8, 1), await keyed.submit(8, 2)];
    assert.deepEqual([first.existing, second.existing, second.id], [false, true, first.id]);
    assert.equal(await (await chain(keyed.step(8, 3), add.pipe(100)).submit()).result(), 109);
  });

  it("refuses to pipe the results of a group whose members are the same task", async () => {
    const keyed = add.using({ key: (a) => `member-${a}` });
    const members = group([keyed.step(1, 1), keyed.step(1, 1), keyed.step(2, 2)]);
    await assert.rejects(chain(members, echo.pipe()).submit(), {
      name: "RequestError",
      status: 400,
      message: /same key/,
    });
    assert.equal(await (await chain(members, add.step(1, 2)).submit()).result(), 3);
  });

  it("passes the trace context to the tasks that a handler submits", async () => {
    const traceparent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    assert.equal(await (await traced.using({ traceparent }).submit(2)).result(), traceparent);
    assert.equal(await (await traced.submit(1)).result(), null);
  });
}
