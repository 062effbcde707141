import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

export function pathOf(relative: string): string {
  return fileURLToPath(new URL(relative, import.meta.url));
}

export function temporaryDirectory(): string {
  return mkdtempSync(join(tmpdir(), "taskd-ts-"));
}

/** Polls until `check` returns a truthy value, and returns that value. */
export async function until<T>(what: string, check: () => T | Promise<T>): Promise<NonNullable<T>> {
  for (const deadline = Date.now() + 60_000; Date.now() < deadline; await sleep(20)) {
    const value = await check();
    if (value) return value;
  }
  assert.fail(`timed out waiting for ${what}`);
}

/**
 * Runs a task that must get somewhere within a time limit, and that a passing run waits for. Only a machine that misses the short
 * limit pays for a longer one.
 */
export async function withGrowingLimit<T>(run: (limitMs: number) => Promise<T>): Promise<T> {
  for (let limitMs = 1000; ; limitMs *= 4) {
    try {
      return await run(limitMs);
    } catch (error) {
      if (limitMs > 10_000 || (error as { state?: string }).state !== "timed_out") throw error;
    }
  }
}

/** Serves JSON until the test ends, and returns the URL. `request` is `METHOD PATH`. */
export async function scriptedNode(
  t: TestContext,
  respond: (request: string, body: string) => { status?: number; [field: string]: unknown },
): Promise<string> {
  const server = createServer((request, response) => {
    let body = "";
    request.setEncoding("utf8").on("data", (chunk: string) => (body += chunk));
    request.on("end", () => {
      const { status = 200, ...fields } = respond(`${request.method} ${request.url}`, body);
      response.writeHead(status).end(JSON.stringify(fields));
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** A child process whose output is collected. It does not inherit the developer's connection settings. */
export class Program {
  readonly child: ChildProcess;
  readonly exitCode: Promise<number | null>;
  output = "";
  /** Output can still arrive after the exit. */
  #isClosed = false;

  constructor(file: string, args: string[], cwd: string, env: Record<string, string> = {}) {
    const inherited = {
      ...process.env,
      TASKD_URL: "",
      TASKD_BEARER: "",
      TASKD_CA_FILE: "",
      TASKD_CONNECTION_FILE: "",
      NODE_TEST_CONTEXT: undefined,
      // Node.js parses these certificates at each start, and only npm needs them.
      NODE_EXTRA_CA_CERTS: file === process.execPath ? undefined : process.env["NODE_EXTRA_CA_CERTS"],
    };
    this.child = spawn(file, args, {
      cwd,
      env: { ...inherited, ...env },
      stdio: ["ignore", "pipe", "pipe"],
      detached: true,
    });
    for (const stream of [this.child.stdout, this.child.stderr])
      stream?.on("data", (data) => (this.output += data));
    this.child.on("close", () => (this.#isClosed = true));
    this.exitCode = once(this.child, "close").then(([code]) => code as number | null);
  }

  printed(pattern: RegExp): Promise<RegExpExecArray> {
    return until(String(pattern), () => {
      const match = pattern.exec(this.output);
      assert.ok(match ?? !this.#isClosed, `the process exited without printing ${pattern}:\n${this.output}`);
      return match;
    });
  }

  /** Signals the process group, like Ctrl-C in a terminal. */
  interrupt(): Promise<number | null> {
    const { pid, exitCode, signalCode } = this.child;
    if (pid && exitCode === null && signalCode === null) process.kill(-pid, "SIGINT");
    return this.exitCode;
  }
}

export function taskdWorker(args: string[], cwd: string, env?: Record<string, string>): Program {
  return new Program(process.execPath, [pathOf("../dist/cli.js"), ...args], cwd, env);
}
