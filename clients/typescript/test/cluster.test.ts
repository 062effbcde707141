// Tests against `taskd-worker dev`. Faults that all SDKs must survive are tested in tests/workers.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer, request } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { buffer, json } from "node:stream/consumers";
import { after, before, describe, it } from "node:test";

import { App, RequestError } from "taskd-worker";

import { checkChainCancellation, checkReminder, itRunsTasks } from "./shared.js";
import { add, app, crunch, echo, heavier, heavy, strayRejection, wait } from "./shop.js";
import { app as subApp, convert, die, repeat } from "./subprocesses.js";
import { pathOf, Program, taskdWorker, temporaryDirectory, until, withGrowingLimit } from "./support.js";

interface Rules {
  placing: { slots: number };
  fifo?: true;
}

function isRunning(pid: string): boolean {
  try {
    return !readFileSync(`/proc/${pid}/stat`, "latin1").includes(") Z ");
  } catch {
    return false;
  }
}

describe("a worker with a development node", { timeout: 500_000 }, () => {
  const directory = temporaryDirectory();
  const socketPath = join(directory, ".taskd/taskd.sock");
  let worker: Program;

  before(async () => {
    Object.assign(process.env, { TASKD_URL: `unix:${socketPath}`, TASKD_BEARER: "" });
    worker = taskdWorker(["dev", pathOf("shop.js"), "--concurrency", "32"], directory);
    await worker.printed(/connected as/);
  });

  after(async () => {
    const exitCode = await worker.interrupt();
    rmSync(directory, { recursive: true });
    assert.equal(exitCode, 0, worker.output);
  });

  itRunsTasks();

  it("cancels the tasks that a chain created", checkChainCancellation);

  it("moves and cancels a reminder by its key", checkReminder);

  it("declares schedules", async () => {
    const spec = await until("the schedule", async () => {
      const [response] = await once(
        request({ socketPath, path: "/v1/schedules/shop-nightly" }).end(),
        "response",
      );
      return ((await json(response)) as { spec?: Record<string, unknown> }).spec;
    });
    assert.deepEqual([spec.cron, spec.zone, spec.overlap], ["30 3 * * *", "Europe/Berlin", "forbid"]);
  });

  it("sets slots and fifo in a definition, a call and a step", async () => {
    const tasks = [heavy, heavy.using({ slots: 32, fifo: false }), heavier];
    const options = [];
    for (const task of tasks) {
      const path = `/v1/tasks/${await (await task.submit()).result()}`;
      const [response] = await once(request({ socketPath, path }).end(), "response");
      const { rules } = ((await json(response)) as { spec: { rules: Rules } }).spec;
      options.push(`${rules.placing.slots} ${rules.fifo ?? false}`);
    }
    assert.deepEqual(options, ["2 true", "32 false", "3 true"]);
  });

  it("shows progress, times out a wait and cancels, while another handler blocks the event loop", async () => {
    const waiting = await wait.submit();
    const crunching = await withGrowingLimit(async (progressTimeout) => {
      const handle = await crunch.using({ progressTimeout }).submit(progressTimeout);
      await assert.rejects(waiting.result({ timeout: 20 }), { name: "TimeoutError" });
      await assert.rejects(waiting.result({ timeout: 0 }), { name: "TimeoutError" });
      assert.equal(await handle.result(), "done");
      return handle;
    });
    await until("progress", async () => (await waiting.status()).percent === 40);
    await waiting.cancel();
    await assert.rejects(waiting.result(), { state: "cancelled" });
    await crunching.cancel();
  });

  it("treats an unhandled rejection as a crash, and replaces the process", async () => {
    assert.equal(await (await strayRejection.submit()).result(), 2);
    await worker.printed(/a handler process died: Error: nothing awaits this/);
  });

  it("shares requests among concurrent calls, and survives a dead node and a lost response", async (t) => {
    const paths: string[] = [];
    const proxy = createServer((incoming, outgoing) => {
      const isFirst = paths.push(incoming.url ?? "") === 1;
      const { url: path, method, headers } = incoming;
      const forwarded = request({ socketPath, path, method, headers }, (response) => {
        if (isFirst) outgoing.destroy();
        response.pipe(outgoing.writeHead(response.statusCode ?? 502));
      });
      incoming.pipe(forwarded.on("error", () => outgoing.destroy()));
    });
    await once(proxy.listen(0, "127.0.0.1"), "listening");
    t.after(() => proxy.close().closeAllConnections());
    const url = `unix:${directory}/none.sock, http://127.0.0.1:${(proxy.address() as AddressInfo).port}`;
    const remote = new App("shop", { url, requestTimeout: "3m" }).task("add", add);

    const numbers = Array.from({ length: 300 }, (_, index) => index);
    const handles = await Promise.all(numbers.map((number) => remote.submit(number, 0)));
    assert.deepEqual(paths, ["/v1/tasks", "/v1/tasks"]);
    assert.ok(handles.every(({ existing }) => !existing));
    // Otherwise, the number of requests would depend on the intervals at which the tasks finish.
    await app.results(handles.map(({ id }) => app.handle(id)));
    assert.deepEqual(await Promise.all(handles.map((handle) => handle.result())), numbers);
    assert.ok(paths.length < 100, `${paths.length} requests`);
  });

  it("ends a stopped attempt only after its subprocesses, and kills the process only if one remains", async (t) => {
    const other = taskdWorker(["run", pathOf("subprocesses.js"), "--kill-grace", "300ms"], directory);
    t.after(() => other.interrupt());
    for (const passesSignal of [true, false]) {
      const handle = await convert.using(passesSignal ? { stopGrace: "10m" } : {}).submit(passesSignal);
      const pids = await until("the subprocess", async () => (await handle.status()).message);
      await handle.cancel();
      await assert.rejects(handle.result({ timeout: "60s" }), { state: "cancelled" });
      // A process that has been sent SIGKILL remains until it is scheduled.
      if (!passesSignal) await until("the exit of the subprocess", () => !pids.split(" ").some(isRunning));
      assert.deepEqual(pids.split(" ").map(isRunning), [passesSignal, false], other.output);
    }
  });

  it("loses no other attempt of a response if a handler kills its process", async (t) => {
    // Each of these ends before the fatal handler starts, or has not started and is assigned again.
    const earlier = await repeat.submitMany(Array<[number]>(15).fill([1]));
    const fatal = await die.submit();
    const later = await repeat.submitMany(Array<[number]>(15).fill([1]));
    const other = taskdWorker(["run", pathOf("subprocesses.js"), "--concurrency", "32"], directory);
    t.after(() => other.interrupt());
    assert.equal(await fatal.result(), "survived");
    assert.deepEqual(await subApp.results([...earlier, ...later]), Array(30).fill("x"));
    await other.interrupt();
    assert.equal(other.output.match(/repeating/g)?.length, 30);
  });

  it("submits tasks and reports results through a proxy that limits the size of requests", async (t) => {
    let [timesOut, rejections] = [false, 0];
    const proxy = createServer((incoming, outgoing) => {
      const { url: path, method, headers } = incoming;
      const forward = (body: Buffer): unknown => {
        if (timesOut && body.includes("succeeded")) {
          timesOut = false;
          return outgoing.writeHead(504).end("<html>");
        }
        if (body.length > 10_000) {
          rejections++;
          return outgoing.writeHead(413).end("<html>");
        }
        return request({ socketPath, path, method, headers }, (response) =>
          response.pipe(outgoing.writeHead(response.statusCode ?? 502)),
        )
          .on("error", () => outgoing.destroy())
          .end(body);
      };
      buffer(incoming).then(forward, () => outgoing.destroy());
    });
    await once(proxy.listen(0, "127.0.0.1"), "listening");
    const other = taskdWorker(["run", pathOf("subprocesses.js")], directory, {
      TASKD_URL: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`,
    });
    t.after(() => other.interrupt().finally(() => proxy.close().closeAllConnections()));
    await until("a rejection of several ends", async () => {
      // Failing the first end regardless of its size usually lets the others accumulate.
      timesOut = true;
      const handles = await repeat.submitMany([[6000], [6000], [6000]]);
      assert.deepEqual(await subApp.results(handles, { timeout: "60s" }), Array(3).fill("x".repeat(6000)));
      return rejections > 0;
    });

    const remote = new App("shop", { url: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}` }).task(
      "echo",
      echo,
    );
    const lists = Array.from({ length: 9 }, (_, index) => [String(index).repeat(3000)]);
    assert.deepEqual(await app.results(await remote.submitMany(lists)), lists);
    const fitting = Promise.all(lists.map((args) => remote.submit(...args)));
    await assert.rejects(remote.submit("x".repeat(10_000)), {
      status: 413,
      message: /size limit of a proxy/,
    });
    assert.deepEqual(await app.results(await fitting), lists);
  });

  it("rejects only the invalid one of several concurrent submissions", async () => {
    const valid = [add.submit(1, 1), add.submit(2, 2)];
    await assert.rejects(add.using({ rate: "often" }).submit(0, 0), {
      name: "RequestError",
      status: 400,
      message: /rate/,
    });
    assert.deepEqual(await app.results(await Promise.all(valid)), [2, 4]);
  });

  it("gives up on an unreachable cluster", async (t) => {
    // A try that starts late has no time left, and its timeout could precede the error of the socket.
    const { setTimeout } = globalThis;
    t.mock.method(globalThis, "setTimeout", (callback: () => void) => setTimeout(callback, 60_000));
    const task = new App("shop", { url: `unix:${directory}/none.sock`, requestTimeout: 200 }).task(
      "add",
      add,
    );
    await assert.rejects(
      task.submit(1, 2),
      (error) => error instanceof RequestError && /cannot reach.*ENOENT/.test(error.message),
    );
  });

  it("lets a client find the development node, and exit when it is idle", async () => {
    const script = `import { add } from ${JSON.stringify(pathOf("shop.js"))};
      const late = await add.using({ delay: "1h" }).submit(0, 0);
      await late.result({ timeout: 50 }).catch(() => {});
      console.log(await (await add.submit(2, 3)).result({ timeout: "1h" }));`;
    const client = new Program(process.execPath, ["--input-type=module", "-e", script], directory);
    await client.printed(/\n/);
    const idleSince = Date.now();
    assert.deepEqual([await client.exitCode, client.output], [0, "5\n"]);
    // The node would hold the request for 25 s.
    assert.ok(Date.now() - idleSince < 15_000, "the abandoned wait kept the process alive");
  });

  it("exits with one message if the app cannot be loaded or the worker is rejected", async (context) => {
    // A new file in the shared directory would reload the worker of `dev`.
    const elsewhere = temporaryDirectory();
    context.after(() => {
      rmSync(elsewhere, { recursive: true });
    });
    writeFileSync(join(elsewhere, "broken.mjs"), 'import "missing-package";');
    const cases: [file: string, env: Record<string, string>, expected: RegExp][] = [
      [join(elsewhere, "broken.mjs"), {}, /cannot load .*broken\.mjs: .*Cannot find package 'missing-package'/g],
      [pathOf("shop.js"), { TASKD_BEARER: "wrong" }, /rejected the worker.*401.*TASKD_BEARER/g],
    ];
    for (const [file, env, expected] of cases) {
      const failing = taskdWorker(["run", file, "--processes", "2"], directory, env);
      assert.equal(await failing.exitCode, 1);
      assert.equal(failing.output.match(expected)?.length, 1, failing.output);
    }
  });
});
