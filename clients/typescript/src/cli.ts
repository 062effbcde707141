#!/usr/bin/env node
// The command `taskd-worker`.

import { readFileSync } from "node:fs";

import { messageOf } from "./errors.js";
import { type Invocation, parseArguments, USAGE } from "./worker/arguments.js";
import { check, UNCHECKED } from "./worker/check.js";
import { withDevNode } from "./worker/dev.js";
import { preload } from "./worker/load.js";
import { setLevel } from "./worker/log.js";
import { runOutboxCommand } from "./worker/outbox-commands.js";
import { requireNode, requireUnix, warnIfInit } from "./worker/platform.js";
import { standaloneRelay } from "./worker/standalone-relay.js";
import { supervise } from "./worker/supervisor.js";
import { watchTerminal } from "./worker/terminal.js";

async function run(invocation: Invocation): Promise<void> {
  if (invocation.command === "help") return print(USAGE.trimEnd());
  if (invocation.command === "version") {
    const { version } = JSON.parse(readFileSync(new URL("../package.json", import.meta.url), "utf8")) as {
      version: string;
    };
    return print(`taskd-worker ${version}`);
  }
  if (invocation.command === "outbox") {
    await preload(invocation.imports);
    return print(await runOutboxCommand(invocation.outbox));
  }
  if (invocation.command === "check") {
    let code = UNCHECKED;
    // An error, or an app that ends the process, must not look like a result.
    process.on("exit", () => (process.exitCode = code));
    requireNode("check");
    await preload(invocation.imports);
    code = await check(invocation.target);
    return;
  }
  requireUnix();
  setLevel(invocation.level);
  // A closed log pipe must not interrupt running tasks.
  process.stderr.on("error", () => undefined);

  const [drain, hurry] = [new AbortController(), new AbortController()];
  let firstSignalAt: number | undefined;
  for (const signal of ["SIGTERM", "SIGINT"]) {
    process.on(signal, () => {
      firstSignalAt ??= performance.now();
      // npm and tsx forward the signal that the terminal has already sent to the whole process group.
      (performance.now() - firstSignalAt > 200 ? hurry : drain).abort();
    });
  }
  if (invocation.command === "relay")
    return standaloneRelay(invocation.target, invocation.imports, invocation.name, drain.signal);
  requireNode("a worker");
  warnIfInit();
  const reloads = new EventTarget();
  const isTerminalClosed = watchTerminal();
  // SIGHUP also reports that the terminal was closed.
  process.on("SIGHUP", () =>
    isTerminalClosed() ? drain.abort() : reloads.dispatchEvent(new Event("reload")),
  );
  const work = (devUrl?: string): Promise<void> =>
    supervise({ ...invocation.worker, devUrl }, { drain: drain.signal, hurry: hurry.signal, reloads });
  if (invocation.command === "run") return work();
  const abort = (): void => [drain, hurry].forEach((stage) => stage.abort());
  return withDevNode(invocation.port, work, abort, drain.signal);
}

/** Waits for the write, which can be asynchronous. If the reader has closed the pipe, exits with the status of SIGPIPE. */
function print(text: string): Promise<void> {
  return new Promise((resolve, reject) => {
    process.stdout.on("error", (error: NodeJS.ErrnoException) =>
      error.code === "EPIPE" ? process.exit(141) : reject(error),
    );
    process.stdout.write(`${text}\n`, (error) => error ?? resolve());
  });
}

function exit(code: number, message: string): never {
  process.stderr.write(`taskd-worker: ${message}\n`);
  process.exit(code);
}

let invocation: Invocation;
try {
  invocation = parseArguments(process.argv.slice(2));
} catch (error) {
  exit(2, `${messageOf(error)}\nFor usage, run taskd-worker --help.`);
}
await run(invocation).catch((error: unknown) => exit(1, messageOf(error)));
// An interrupted request may still be open.
process.exit(0);
