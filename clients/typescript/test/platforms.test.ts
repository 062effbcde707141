// Other operating systems and runtimes, which are emulated by changing the properties of `process`.

import assert from "node:assert/strict";
import { it } from "node:test";

import { pathOf, Program, scriptedNode } from "./support.js";

const WITHOUT_USERS = "for (const name of ['getuid', 'geteuid', 'getgid', 'getegid']) delete process[name];";

function define(object: string, property: string, value: unknown): string {
  return `Object.defineProperty(${object}, "${property}", { value: ${JSON.stringify(value)} });`;
}

const WINDOWS = define("process", "platform", "win32") + WITHOUT_USERS;
const MACOS = define("process", "platform", "darwin");
const BUN = define("process.versions", "bun", "1.5.0");

function emulate(setup: string, args: string[], env?: Record<string, string>): Program {
  const preload = `data:text/javascript,${encodeURIComponent(setup)}`;
  return new Program(process.execPath, ["--import", preload, ...args], pathOf(".."), env);
}

for (const [name, setup] of Object.entries({ Windows: WINDOWS, macOS: MACOS })) {
  it(`imports, tests and submits on ${name}`, async (t) => {
    const url = await scriptedNode(t, (_, body) => JSON.parse(body) as { tasks: { id: string }[] });
    const script = `const { App } = require("taskd-worker");
      const app = new App("shop", { edition: "0.6" });
      const add = app.task("add", (a, b) => a + b);
      const next = app.workflow("next", (flow, a) => flow.run("add", add.step(a, 1)));
      (async () => {
        const tasks = app.testing();
        const result = await (await next.submit(4)).result();
        await tasks.close();
        console.log(result + " " + (await add.submit(2, 3)).id);
      })();`;
    // The permission model denies /proc, /sys, /etc, subprocesses and threads.
    const flags = process.allowedNodeEnvironmentFlags;
    const limits = [
      flags.has("--permission") ? "--permission" : "--experimental-permission",
      `--allow-fs-read=${pathOf("..")}*`,
      ...(flags.has("--allow-net") ? ["--allow-net"] : []),
      "--no-warnings",
    ];
    const program = emulate(setup, [...limits, "--eval", script], { TASKD_URL: url });
    assert.equal(await program.exitCode, 0, program.output);
    assert.match(program.output, /^5 [\da-f]{32}\n$/);
  });
}

for (const [name, setup, command, code, message] of [
  ["Windows", WINDOWS, "run", 1, /workers require Linux or macOS/],
  ["Bun", BUN, "run", 1, /a worker requires Node.js 20 or later, not Bun/],
  ["Bun", BUN, "check", 2, /check requires Node.js 20 or later, not Bun/],
  ["Deno", define("process.versions", "deno", "2.9.6"), "run", 1, /not Deno/],
  ["Node.js 18", define("process.versions", "node", "18.20.4"), "run", 1, /not Node.js 18.20.4/],
] as const) {
  it(`${command} rejects ${name}`, async () => {
    const program = emulate(setup, [pathOf("../dist/cli.js"), command, "absent.js"]);
    assert.equal(await program.exitCode, code, program.output);
    assert.match(program.output, message);
  });
}

it("warns only as PID 1 that it needs an init process", async () => {
  for (const setup of [define("process", "pid", 1), ""]) {
    const program = emulate(setup, [pathOf("../dist/cli.js"), "run", "absent.js"]);
    await program.exitCode;
    assert.equal(/WARN.* needs an init process/.test(program.output), setup !== "", program.output);
  }
});
