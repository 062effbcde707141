// Runs the quick start of the guide with a fresh copy of the sources. Needs the npm registry.

import assert from "node:assert/strict";
import { cpSync, existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join, relative } from "node:path";
import { it } from "node:test";

import { pathOf, Program, taskdWorker, temporaryDirectory } from "./support.js";

it("runs the quick start as written", { timeout: 600_000 }, async (t) => {
  const root = temporaryDirectory();
  const directory = join(root, "project");
  const clone = join(root, "clone");
  const sdk = join(clone, "clients/typescript");
  const programs: Program[] = [];
  t.after(async () => {
    for (const program of programs.reverse()) await program.interrupt();
    rmSync(root, { recursive: true });
  });
  mkdirSync(directory);
  const isSource = (path: string): boolean =>
    !["build", "dist", "node_modules"].includes(relative(pathOf(".."), path));
  cpSync(pathOf(".."), sdk, { recursive: true, filter: isSource });

  // The quick start needs a running cluster, so the test starts a development node for another app.
  writeFileSync(
    join(root, "other.cjs"),
    `exports.app = new (require(${JSON.stringify(pathOf(".."))}).App)("other");
    exports.app.task("idle", () => {});`,
  );
  const cluster = taskdWorker(["dev", "other.cjs"], root);
  programs.push(cluster);
  await cluster.printed(/connected as/);
  const env = { TASKD_SRC: clone, TASKD_URL: `unix:${root}/.taskd/taskd.sock` };

  const guide = readFileSync(pathOf("../../../docs/guides/typescript.md"), "utf8");
  const section = guide.split("\n## ").find((text) => text.startsWith("Quick start")) ?? "";
  let compared = 0;
  for (const [, language, block = ""] of section.matchAll(/^```(\w+)\n([^]*?)^```/gm)) {
    if (language === "ts") writeFileSync(join(directory, /^\/\/ (\S+)/.exec(block)?.[1] ?? ""), block);
    if (language !== "console") continue;
    for (const [, command = "", expected] of block.matchAll(/^\$ (.*)\n((?:[^$].*\n)*)/gm)) {
      const program = new Program("sh", ["-c", command], directory, env);
      programs.push(program);
      if (command.includes("taskd-worker run")) {
        await program.printed(/connected as/);
        continue;
      }
      assert.equal(await program.exitCode, 0, `${command}\n${program.output}`);
      if (expected) assert.equal(program.output, expected, `output ${++compared}`);
    }
  }
  assert.ok(compared > 0, "the quick start shows no output");
  assert.ok(!existsSync(join(sdk, "node_modules")), "the development dependencies were installed");

  // npm 12 does not run the scripts of dependencies by default.
  await t.test("the project installs without the clone and without scripts", async () => {
    const script = `rm -r "$SDK" && npm ci --ignore-scripts --no-audit --no-fund &&
      node_modules/.bin/taskd-worker --version`;
    const program = new Program("sh", ["-c", script], directory, { SDK: sdk });
    assert.equal(await program.exitCode, 0, program.output);
    assert.match(program.output, /^taskd-worker \d/m);
  });

  await t.test("CommonJS compiles with module: node16, and shares one copy with ES modules", async () => {
    writeFileSync(
      join(directory, "common.cts"),
      `import { App } from "taskd-worker";
      void import("taskd-worker").then((imported) => {
        const app: App = new imported.App("shop");
        console.log(app instanceof App);
      });`,
    );
    const tsc = [
      pathOf("../node_modules/typescript/bin/tsc"),
      "--module",
      "node16",
      "--strict",
      "--skipDefaultLibCheck",
      "common.cts",
    ];
    const compiler = new Program(process.execPath, tsc, directory);
    assert.equal(await compiler.exitCode, 0, compiler.output);
    // Jest's loader cannot require ES modules either.
    const flags = process.features.require_module ? ["--no-experimental-require-module"] : [];
    const program = new Program(process.execPath, [...flags, "common.cjs"], directory);
    assert.deepEqual([await program.exitCode, program.output], [0, "true\n"]);
  });
});
