// Projects outside the checkout: reloading in `dev`, loaders of TypeScript, and the guide's recipe for Prometheus.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { dirname, join } from "node:path";
import { afterEach, beforeEach, describe, it } from "node:test";

import { App } from "taskd-worker";

import { loaderProblem } from "../dist/worker/load.js";
import { moduleName } from "../dist/worker/project.js";
import { pathOf, Program, taskdWorker, temporaryDirectory, until } from "./support.js";

const WAIT = { timeout: "60s" };

describe("projects", { timeout: 300_000 }, () => {
  let root: string, programs: Program[];

  function write(name: string, text: string): void {
    mkdirSync(dirname(join(root, name)), { recursive: true });
    writeFileSync(join(root, name), text);
  }
  async function dev(args: string[], env?: Record<string, string>): Promise<Program> {
    const worker = taskdWorker(["dev", ...args], root, env);
    programs.push(worker);
    await worker.printed(/connected as/);
    return worker;
  }
  async function call(name: string): Promise<unknown> {
    const remote = new App("shop", { url: `unix:${root}/.taskd/taskd.sock`, token: "" });
    return (await remote.task(name, (): unknown => null).submit()).result(WAIT);
  }

  beforeEach(() => {
    root = temporaryDirectory();
    programs = [];
    mkdirSync(join(root, "node_modules"));
    symlinkSync(pathOf(".."), join(root, "node_modules/taskd-worker"));
    for (const name of ["prom-client", "ts-node", "typescript"])
      symlinkSync(pathOf(`../node_modules/${name}`), join(root, "node_modules", name));
  });
  afterEach(async () => {
    await Promise.all(programs.map((program) => program.interrupt()));
    rmSync(root, { recursive: true });
  });

  it("names a module alike in each release directory, but not in another package", () => {
    const [first, second, other] = Object.entries({ r1: "shop", r2: "shop", other: "blog" }).map(
      ([directory, name]) => {
        write(`${directory}/package.json`, JSON.stringify({ name }));
        return moduleName(join(root, directory, "dist/app.js"));
      },
    );
    assert.deepEqual([first, second, other], ["shop:dist/app.js", "shop:dist/app.js", "blog:dist/app.js"]);
  });

  it("reloads after each change, and keeps the old code while the new one is broken", async () => {
    write("parts/version.mjs", "export default 1");
    write(
      "shop.mjs",
      `import { App } from "taskd-worker";
      import version from "./parts/version.mjs";
      export const app = new App("shop");
      app.task("version", () => version);`,
    );
    const worker = await dev(["shop.mjs"]);
    write("node_modules/library.js", "");
    write("parts/version.mjs", "export default (");
    await worker.printed(/SyntaxError/);
    assert.equal(await call("version"), 1);
    write("parts/version.mjs", "export default 2");
    await until("the new code", async () => (await call("version")) === 2);
    assert.deepEqual([...new Set(worker.output.match(/\S+(?= has changed)/g))], ["parts/version.mjs"]);
  });

  it("keeps decorator metadata with ts-node, and warns about tsx", async () => {
    const compilerOptions = { module: "commonjs", experimentalDecorators: true, emitDecoratorMetadata: true };
    write("base.json", JSON.stringify({ compilerOptions }));
    write("tsconfig.json", '{\n// "emitDecoratorMetadata": false,\n"extends": "./base.json",\n}');
    // The compiler's output calls `Reflect.metadata`, which NestJS provides through reflect-metadata.
    write(
      "src/tasks.ts",
      `import { App } from "taskd-worker";
      let injected: string[] = [];
      Reflect.metadata = (_: string, types: Function[]) => () => void (injected = types.map(({ name }) => name));
      class Ledger {}
      @((target) => target)
      class Billing {
        constructor(private readonly ledger: Ledger) {}
      }
      export const app = new App("shop");
      app.task("injected", () => injected);`,
    );
    const worker = await dev(["src/tasks.ts", "--import", "ts-node/register/transpile-only"]);
    assert.deepEqual(await call("injected"), ["Ledger"]);
    assert.doesNotMatch(worker.output, /WARNING/);

    const target = join(root, "src/tasks.ts:app");
    assert.match(loaderProblem(target, ["--import=tsx"]) ?? "", /tsx ignores emitDecoratorMetadata/);
    assert.equal(loaderProblem(join(root, "dist/tasks.js"), ["--import=tsx"]), undefined);
    write("base.json", "{}");
    assert.equal(loaderProblem(target, ["--import=tsx"]), undefined);
  });

  it("counts all processes with the guide's exporter", async () => {
    const guide = readFileSync(pathOf("../../../docs/guides/worker-telemetry.md"), "utf8");
    const [recipe, exporter = ""] = guide.match(/(?<=^```js\n)[^]*?(?=^```)/gm) ?? [];
    write("exporter.mjs", exporter);
    write(
      "shop.mjs",
      `import { Counter } from "prom-client";
      import { App } from "taskd-worker";
      export const app = new App("shop");
      const calls = new Counter({ name: "calls_total", help: "Calls" });
      app.task("count", () => calls.inc());
      ${recipe}`,
    );
    const env = { METRICS_DIR: join(root, "metrics") };
    mkdirSync(env.METRICS_DIR);
    const reserved = createServer().listen(0, "127.0.0.1");
    await once(reserved, "listening");
    const { port } = reserved.address() as AddressInfo;
    await once(reserved.close(), "close");
    programs.push(new Program(process.execPath, ["exporter.mjs", "127.0.0.1", String(port)], root, env));
    await dev(["shop.mjs", "--max-tasks-per-process", "2"], env);
    await Promise.all([call("count"), call("count"), call("count")]);
    await until("the sum", async () => {
      const response = await fetch(`http://127.0.0.1:${port}/metrics`).catch(() => undefined);
      return (await response?.text())?.includes("\ncalls_total 3\n");
    });
  });
});
