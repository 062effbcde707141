// Modules that are evaluated again while their app is retained. `tests/workers/test_hot_reload.py` uses the
// real development servers.

import assert from "node:assert/strict";
import { mkdirSync, readFileSync, renameSync, rmSync, utimesSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { it, type TestContext } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import { compileFunction } from "node:vm";

import { App, type Task } from "taskd-worker";

import { pathOf, taskdWorker, temporaryDirectory } from "./support.js";

const require = createRequire(import.meta.url);
const AsyncFunction = (async () => {}).constructor as (code: string) => () => Promise<void>;
let imports = 0;

const LOADERS = {
  "ES modules": (path: string) => import(`${pathToFileURL(path).href}?${++imports}`),
  "a bundler": (path: string) => compileFunction(readFileSync(path, "utf8"), [], { filename: path })(),
  // Like Vite, which awaits each import.
  "a module runner": (path: string) =>
    AsyncFunction(`await null;\n${readFileSync(path, "utf8")}\n//# sourceURL=${path}`)(),
};

/** Returns an app, and functions that save and evaluate modules in which it is `shop`. */
function project(t: TestContext, evaluate: (path: string) => unknown) {
  const directory = temporaryDirectory();
  const app = new App("shop");
  const tasks = app.testing();
  t.after(() => tasks.close());
  t.after(() => rmSync(directory, { recursive: true }));
  let oldest: Task<[]> | undefined;
  function define(name: string, handler: () => unknown): Task<[]> {
    const task = app.task(name, handler);
    oldest ??= task;
    return task;
  }
  const log: string[] = [];
  Object.assign(globalThis, { shop: app, define, log, sdk: require("taskd-worker") });

  async function load(file: string, code?: string): Promise<void> {
    const path = join(directory, `${file}.mjs`);
    if (code !== undefined) writeFileSync(path, code);
    await nextTurn();
    await evaluate(path);
  }
  /** Submits the first task that was defined, like a module that has not been reloaded. */
  async function run(): Promise<unknown> {
    return (await oldest?.submit())?.result();
  }
  return { directory, load, run, log };
}

for (const [loader, evaluate] of Object.entries(LOADERS)) {
  it(`replaces the definitions of a module that is reloaded with ${loader}`, async (t) => {
    const { load, run } = project(t, evaluate);
    const code = `const mail = define("mail", () => "first");
      mail.onFailure(() => {});
      shop.workflow("order", () => {});
      shop.schedule("digest", "0 8 * * *", mail.step());
      new sdk.Outbox(shop, { totalCount: 0, on() {}, options: {} });`;
    await load("mail", code);
    await load("mail");
    assert.equal(await run(), "first");
    await load("mail", `\n${code.replace("first", "second").replace("define", "shop.task")}`);
    assert.equal(await run(), "second");
  });

  it(`replaces the hooks of a reloaded module with ${loader}`, async (t) => {
    const { load, run, log } = project(t, evaluate);
    const hooks = (text: string): string => `for (const number of [1, 2])
      shop.aroundTask((_, run) => (log.push("${text}" + number), run()));`;
    await load("mail", `define("mail", () => {}); ${hooks("kept")}`);
    await load("hooks", hooks("old"));
    await load("hooks", hooks("new"));
    await load("hooks");
    await run();
    assert.deepEqual(log, ["kept1", "kept2", "new1", "new2"]);
  });

  it(`follows a hook to another file with ${loader}`, async (t) => {
    const { directory, load, run, log } = project(t, evaluate);
    const hook = 'shop.aroundTask((_, run) => (log.push("hook"), run()));';
    const calls = async (): Promise<number> => (await run(), log.splice(0).length);
    await load("mail", 'define("mail", () => {});');
    await load("first", hook);
    await load("second", hook);
    assert.equal(await calls(), 2);
    // The clock of the file system can lag, so that the edit would seem older than the hook.
    const loadedMs = Date.now();
    while (Date.now() <= loadedMs + 1) await nextTurn();
    await load("first", "");
    utimesSync(join(directory, "first.mjs"), new Date(), new Date());
    assert.equal(await calls(), 1);
    renameSync(join(directory, "second.mjs"), join(directory, "renamed.mjs"));
    await load("renamed");
    await load("renamed", hook.replace('"hook"', '"changed"'));
    assert.equal(await calls(), 1);
  });

  it(`follows a task to a renamed file with ${loader}`, async (t) => {
    const { directory, load } = project(t, evaluate);
    await load("mail", 'define("mail", () => {});');
    renameSync(join(directory, "mail.mjs"), join(directory, "renamed.mjs"));
    await load("renamed");
    await assert.rejects(load("mail", 'define("mail", () => {});'), /defined in .*renamed\.mjs$/);
  });

  it(`rejects different definitions with one name with ${loader}`, async (t) => {
    const { load, run } = project(t, evaluate);
    const code = 'define("mail", () => "first");';
    await load("mail", code);
    await assert.rejects(load("copy", code), /the task shop\.mail is already defined in .*mail\.mjs$/);
    await assert.rejects(load("mail", `${code} shop.workflow("mail", () => {});`), /already defined/);
    await assert.rejects(load("loop", 'for (const n of [1, 2]) define("n", () => n);'), /already defined/);
    const schedule = 'shop.schedule("s", "0 8 * * *", task.step());';
    const schedules = `const task = define("task", () => {}); ${schedule} ${schedule}`;
    await assert.rejects(load("schedules", schedules), /the schedule shop-s is already declared/);
    assert.equal(await run(), "first");
  });
}

it("keeps the hook of an edited module that nothing reloads", async (t) => {
  const { directory, load, run, log } = project(t, (path) => import(pathToFileURL(path).href));
  const hook = 'shop.aroundTask((_, run) => (log.push("hook"), run()));';
  await load("mail", `define("mail", () => {}); ${hook}`);
  await load("other", hook);
  rmSync(join(directory, "mail.mjs"));
  await run();
  assert.equal(log.length, 2);
});

it("rejects a duplicate after a top-level await", async (t) => {
  const { load } = project(t, LOADERS["ES modules"]);
  await assert.rejects(
    load("loop", 'for (const n of [1, 2]) await define("n", () => n);'),
    /already defined/,
  );
});

it("keeps the different hooks of a loop that awaits", async (t) => {
  const { load, run, log } = project(t, LOADERS["a module runner"]);
  const hook = (text: string): string => `(_, run) => (log.push("${text}"), run())`;
  await load("mail", 'define("mail", () => {});');
  await load("hooks", `for (const hook of [${hook("a")}, ${hook("b")}]) shop.aroundTask(await hook);`);
  await load("hooks");
  await run();
  assert.deepEqual(log, ["a", "b"]);
});

it("rejects a duplicate in a minified bundle whose modules start lazily", async (t) => {
  const { directory } = project(t, () => {});
  const path = join(directory, "bundle.cjs");
  writeFileSync(path, 'var d=h=>{shop.task("mail",h)};exports.start=async h=>{await 0;d(h)};');
  const { start } = require(path) as { start(handler: () => number): Promise<void> };
  await start(() => 1);
  await nextTurn();
  await assert.rejects(
    start(() => 2),
    /already defined/,
  );
});

it("lets a chunk repeat a definition in production only if the app is global", async (t) => {
  const { directory, load } = project(t, LOADERS["a bundler"]);
  const { env } = process;
  process.env = { ...env, NODE_ENV: "production" };
  t.after(() => (process.env = env));
  mkdirSync(join(directory, ".next"));
  await load(".next/page", 'define("mail", () => {});');
  await load(".next/route", 'define("mail", () => {});');
  Reflect.deleteProperty(globalThis, "shop");
  await assert.rejects(load(".next/other", 'define("mail", () => "other");'), /already defined/);
});

it("rejects even a reloaded task in a worker", async (t) => {
  const directory = temporaryDirectory();
  t.after(() => rmSync(directory, { recursive: true }));
  writeFileSync(join(directory, "mail.mjs"), 'shop.task("mail", () => {});');
  writeFileSync(
    join(directory, "shop.mjs"),
    `import { App } from ${JSON.stringify(pathOf("../dist/index.js"))};
    export const app = (globalThis.shop = new App("shop"));
    await import("./mail.mjs?1");
    await import("./mail.mjs?2");`,
  );
  const worker = taskdWorker(["run", "shop.mjs"], directory, { TASKD_URL: `unix:${directory}/none` });
  t.after(() => worker.interrupt());
  await worker.printed(/the task shop\.mail is already defined/);
  assert.equal(await worker.exitCode, 1);
});
