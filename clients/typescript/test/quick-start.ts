// Packs the package, installs it outside the checkout, and runs the quick start of the guide. Needs the npm registry for tsx and superjson.

import assert from "node:assert/strict";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";

import { pathOf, Program, temporaryDirectory } from "./support.js";

it("runs the quick start as written", { timeout: 300_000 }, async (t) => {
  const directory = temporaryDirectory();
  const programs: Program[] = [];
  t.after(async () => {
    await Promise.all(programs.map((program) => program.interrupt()));
    rmSync(directory, { recursive: true });
  });
  const pack = new Program(
    "npm",
    ["pack", "--ignore-scripts", "--pack-destination", directory],
    pathOf(".."),
  );
  assert.equal(await pack.exitCode, 0, pack.output);

  const guide = readFileSync(pathOf("../../../docs/guides/typescript.md"), "utf8");
  const section = guide.split("\n## ").find((text) => text.startsWith("Quick start")) ?? "";
  let compared = 0;
  for (const [, language, block = ""] of section.matchAll(/^```(\w+)\n([^]*?)^```/gm)) {
    if (language === "ts") writeFileSync(join(directory, /^\/\/ (\S+)/.exec(block)?.[1] ?? ""), block);
    if (language !== "console") continue;
    for (const [, written = "", expected] of block.matchAll(/^\$ (.*)\n((?:[^$].*\n)*)/gm)) {
      const command = written.replace("$PACKAGES", ".");
      const program = new Program("sh", ["-c", command], directory);
      programs.push(program);
      if (command.includes("taskd-worker dev")) {
        await program.printed(/connected as/);
        continue;
      }
      assert.equal(await program.exitCode, 0, `${command}\n${program.output}`);
      if (expected) assert.equal(program.output, expected, `output ${++compared}`);
    }
  }
  assert.ok(compared > 0, "the quick start shows no output");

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
