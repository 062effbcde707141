// The parts of an outbox that need no database.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { it } from "node:test";

import pg from "pg";
import { App, Outbox, type OutboxExecutor } from "taskd-worker";

import { checkAdmission } from "../dist/outbox/admission.js";
import { Database } from "../dist/outbox/database.js";
import { pathOf } from "./support.js";

const app = new App("shop", { url: "unix:/absent" });
const echo = app.task("echo", (value: unknown) => value);
const outbox = new Outbox(app, new pg.Pool({ host: "/absent" }));

/** Returns an executor that confirms all rows, and appends the IDs of each statement to `statements`. */
function recorder(statements: string[][]): OutboxExecutor {
  return async ({ values }) => {
    const rows = JSON.parse(`${values[0]}`) as { id: string }[];
    statements.push(rows.map(({ id }) => id));
    return rows.map(() => ({ inserted: 1 }));
  };
}

it("accepts and rejects the same options as the cluster", () => {
  const text = readFileSync(pathOf("../../../tests/workers/admission.json"), "utf8");
  const expanded = text.replace(/\{(.)\*(\d+)\}/g, (_, letter: string, count) =>
    letter.repeat(Number(count)),
  );
  const { valid, invalid } = JSON.parse(expanded) as Record<"valid" | "invalid", object[]>;
  const check = (fields: object) => () =>
    checkAdmission({ kind: "admission.task", worker: true, payload: "{}", ...fields });
  assert.ok(valid.length > 0 && invalid.length > 0);
  for (const fields of valid) assert.doesNotThrow(check(fields), JSON.stringify(fields));
  for (const fields of invalid)
    assert.throws(check(fields), /^TypeError: admission.task: /, JSON.stringify(fields));
});

it("returns no handle unless the insertion is confirmed", async () => {
  const one = [{ inserted: 1 }];
  const unexecuted = { execute: async () => one };
  for (const result of [undefined, null, 1, [], [null], { rows: [] }, [{ id: 1 }], [one, {}], unexecuted])
    await assert.rejects(
      outbox.add(async () => result, echo.step(1)),
      /confirmed 0, so roll back/,
    );
  await assert.rejects(
    outbox.addMany(async () => one, [echo.step(1), echo.step(2)]),
    /2 outbox rows confirmed 1/,
  );
  await assert.rejects(
    // @ts-expect-error The function must return the result.
    outbox.add(() => undefined, echo.step(1)),
    /confirmed 0/,
  );
});

it("inserts many rows in order with bounded statements, after validating all", async () => {
  const statements: string[][] = [];
  const steps = Array.from({ length: 2001 }, (_, number) => echo.step(number));
  const overlong = echo.using({ key: "k".repeat(250) }).step(0);
  await assert.rejects(outbox.addMany(recorder(statements), [...steps, overlong]), /key.* not 260/);
  // @ts-expect-error A step is not a list.
  await assert.rejects(outbox.addMany(recorder(statements), echo.step(0)), /not iterable/);
  assert.deepEqual(await outbox.addMany(recorder(statements), []), []);
  assert.equal(statements.length, 0);

  const handles = await outbox.addMany(recorder(statements), steps.values());
  assert.deepEqual(
    statements.map(({ length }) => length),
    [1000, 1000, 1],
  );
  assert.deepEqual(
    handles.map(({ id }) => id),
    statements.flat(),
  );
});

it("defers steps of different kinds in test mode", async (t) => {
  const shop = new App("shop");
  const length = shop.task("length", (text: string) => text.length);
  const upper = shop.task("upper", (text: string) => text.toUpperCase());
  const deferring = new Outbox(shop, new pg.Pool({ host: "/absent" }));
  const tasks = shop.testing();
  t.after(() => tasks.close());
  const handles = await deferring.addMany(async () => assert.fail(), [length.step("a"), upper.step("a")]);
  const results: (number | string)[] = await shop.results(handles);
  assert.deepEqual(results, [1, "A"]);
  const large = await deferring.add(async () => assert.fail(), length.step("a".repeat(300_000)));
  assert.equal(await large.result(), 300_000);
});

it("rejects a schema that is not a plain name", () => {
  for (const schema of ["", 'a"b', "a.b", "a$1", "a?", "x".repeat(64)])
    assert.throws(() => new Outbox(new App("shop"), new pg.Pool(), { schema }), /invalid schema/);
});

it("repeats a statement once if its idle connection was closed", async () => {
  const errors: Error[] = [];
  const ignore = (): void => undefined;
  const query = async (): Promise<unknown> => {
    const error = errors.shift();
    if (error) throw error;
    return [{ rows: [1] }];
  };
  const client = { query, escapeLiteral: String, on: ignore, release: ignore };
  const database = new Database({ totalCount: 0, connect: async () => client }, "app:shop");
  database.takeOver();
  const failure = (code: string): Error => Object.assign(new Error(code), { severity: "ERROR", code });
  await database.run("");

  for (const error of [new Error("closed"), failure("57P01")]) {
    errors.push(error);
    assert.deepEqual(await database.run(""), [1]);
  }
  errors.push(failure("42501"));
  await assert.rejects(database.run(""), /42501/);
  await database.run("");
  errors.push(new Error("first"), new Error("second"));
  await assert.rejects(database.run(""), /second/);
});
