// The isolation and the replacement of handler processes.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, afterEach, before, beforeEach, describe, it } from "node:test";

import { App } from "taskd-worker";

import {
  abandon,
  app,
  block,
  blockLater,
  combine,
  crash,
  doomed,
  hesitate,
  hold,
  iterate,
  leak,
  litter,
  mail,
  offload,
  pid,
} from "./faults.js";
import { pathOf, Program, taskdWorker, temporaryDirectory, until, withGrowingLimit } from "./support.js";

const WAIT = { timeout: "60s" };

describe("handler processes", { timeout: 500_000 }, () => {
  const root = temporaryDirectory();
  const url = `unix:${root}/.taskd/taskd.sock`;
  let node: Program, worker: Program, directory: string;

  function start(flags: string[] = [], env?: Record<string, string>): void {
    worker = taskdWorker(["run", pathOf("faults.js"), ...flags], directory, env);
  }
  const open = (gate: string): void => writeFileSync(join(directory, gate), "");
  const currentPid = async (): Promise<number> => (await pid.submit()).result(WAIT);
  async function taskd(...args: string[]): Promise<string> {
    const program = new Program(process.env.TASKD_BIN ?? "taskd", [...args, "--addr", url], ".");
    await program.exitCode;
    return program.output;
  }

  before(async () => {
    Object.assign(process.env, { TASKD_URL: url, TASKD_BEARER: "" });
    node = taskdWorker(["dev", pathOf("shop.js")], root);
    await node.printed(/connected as/);
  });
  beforeEach(() => void (directory = mkdtempSync(join(root, "case-"))));
  afterEach(() => worker?.interrupt());
  after(async () => {
    await node.interrupt();
    rmSync(root, { recursive: true });
  });

  it("charges a crash only to the task that caused it", async () => {
    start();
    const neighbors = await hold.submitMany([["a"], ["b"]]);
    await worker.printed(/(holding [^]*){2}/);
    await assert.rejects((await crash.submit(1)).result(WAIT), { state: "dead" });
    await worker.printed(/(holding [^]*){4}/);
    ["a", "b"].forEach(open);
    const [a, b] = await app.results(neighbors, WAIT);
    assert.deepEqual([a?.retriesLeft, b?.retriesLeft], [1, 1]);
    assert.notEqual(a?.pid, b?.pid);
    assert.equal(worker.output.match(/holding/g)?.length, 4);
  });

  it("stores the output of a crashed task, and runs its failure callback", async () => {
    start();
    const neighbor = await hold.submit("a");
    const handle = await doomed.submit(7);
    await assert.rejects(handle.result(WAIT), { state: "dead" });
    open("a");
    await worker.printed(new RegExp(`callback ${handle.id} dead 7`));
    const log = await taskd("task", "logs", handle.id);
    assert.match(log, /é\nconverting 7\n/);
    assert.doesNotMatch(log, /holding|\ufffd/);
    await neighbor.result(WAIT);
  });

  for (const how of ["script", "native"]) {
    it(`times out only the task that blocks the event loop (${how})`, async () => {
      // The longer timeout expires just before the process is killed.
      const neighbor = await hesitate.using({ timeout: how === "script" ? 3900 : 2000 }).submit();
      const culprit = await block.using({ timeout: "2s" }).submit(how, neighbor.id);
      start();
      await assert.rejects(culprit.result(WAIT), { state: "timed_out" });
      assert.equal(await neighbor.result(WAIT), "done");
      if (how === "script") await worker.printed(/blocked the event loop[^]*at blockUntil/);
    });
  }

  it("frees the neighbors of a blocking task, but does not interrupt one that runs alone", async (t) => {
    // One worker for each case, because each takes 30 s.
    const launch = (name: string) => {
      const program = taskdWorker(["run", pathOf("faults.js"), "--label", `case=${name}`], directory);
      t.after(() => program.interrupt());
      return [program, { require: [`case=${name}`] }] as const;
    };
    const [alone, onAlone] = launch("alone");
    const [shared, onShared] = launch("shared");
    const [late, onLate] = launch("late");

    const first = await (await pid.using(onAlone).submit()).result(WAIT);
    const long = await block.using(onAlone).submit("native");
    await alone.printed(/blocking native/);
    const moved = await hold.using(onAlone).submit(".");

    await (await blockLater.using(onLate).submit("go")).result(WAIT);
    const neighbors = [await hold.using(onShared).submit("a"), await hold.using(onLate).submit("a")];
    const culprit = await block.using(onShared).submit("b", "go");
    await Promise.all([shared.printed(/holding a/), late.printed(/holding a/)]);
    assert.notEqual((await moved.result(WAIT)).pid, first);
    open("go");
    await Promise.all([shared.printed(/blocking b/), late.printed(/blocking later/)]);
    open("a");
    for (const { retriesLeft } of await app.results(neighbors, { timeout: "2m" }))
      assert.equal(retriesLeft, 1);
    await shared.printed(/faults.block blocked the event loop/);

    ["b", "native"].forEach(open);
    assert.ok(await culprit.result(WAIT));
    assert.equal(await long.result(WAIT), first);
    await alone.interrupt();
    assert.deepEqual(alone.output.match(/blocking|holding/g), ["blocking", "holding"]);
  });

  it("runs each at-most-once task in a new process", async () => {
    start(["--concurrency", "1"]);
    const pids = [await (await litter.using({ onLost: "requeue" }).submit()).result(WAIT)];
    pids.push(...(await app.results(await litter.submitMany([[], []]), WAIT)));
    const locked = await (await litter.using({ lock: "litter" }).submit()).result(WAIT);
    assert.ok(!existsSync(`/proc/${locked}`));
    assert.equal(new Set([...pids, locked]).size, 4);
    for (const each of pids) await worker.printed(new RegExp(`lingered ${each}`));
  });

  for (const [finish, lock, kept, replaced] of [
    [
      "throw",
      undefined,
      ["nothing", "brief", "branch", "timeout", "any", "winner"],
      ["queued", "response", "memory", "addon", "file", "orphan", "endless"],
    ],
    ["throw", "account", ["nothing", "detached", "loser", "winner", "shared"], ["loop"]],
    [
      "return",
      "account",
      ["nothing", "branch", "response", "message", "memory", "thread", "subprocess", "loop"],
      ["pool", "endless"],
    ],
    ["return", undefined, ["pool", "subprocess", "endless"], []],
  ] as [string, string | undefined, string[], string[]][]) {
    it(`waits for leftovers only if they could overlap (${finish}, ${lock ? "lock" : "no lock"})`, async () => {
      if (replaced.includes("addon"))
        execFileSync("cc", [
          "-shared",
          "-fPIC",
          "-o",
          join(directory, "addon.node"),
          pathOf("../test/addon.c"),
        ]);
      start(["--import", pathOf("preload.js")]);
      for (const how of [...kept, ...replaced]) {
        const stopGrace = kept.includes(how) ? "10m" : 200;
        const owner = await withGrowingLimit(async (timeout) => {
          // After a success, only the timeout shortens the wait.
          const options =
            finish === "return" && replaced.includes(how) ? { timeout } : { retries: 1, retryBackoff: 1 };
          const handle = await abandon.using({ lock, stopGrace, ...options }).submit(how, finish);
          assert.equal(await handle.result(WAIT), finish === "throw" ? kept.includes(how) : null, how);
          return readFileSync(join(directory, handle.id), "utf8");
        });
        assert.equal(existsSync(`/proc/${owner}`), kept.includes(how), how);
        if (["brief", "branch", "loser", "detached"].includes(how))
          assert.ok(existsSync(join(directory, `${how}-finished`)), how);
        if (replaced.includes(how)) await worker.printed(new RegExp(`shut down ${owner}`));
      }
    });
  }

  it("waits beyond the grace period for the leftovers of a success with an implicit lock", async () => {
    start([], { FAULTS_FORBID: "1" });
    const owner = await currentPid();
    const handle = await abandon.using({ unique: "key", stopGrace: 1 }).submit("endless", "return");
    await until("the message", async () =>
      (await handle.status()).message?.includes("waiting for a promise"),
    );
    await until("the schedule", async () => (await taskd("schedule", "list")).includes("faults-exclusive"));
    await taskd("schedule", "trigger", "faults-exclusive");
    await worker.printed(/(waiting for a promise[^]*){2}/);
    open("never");
    await handle.result(WAIT);
    assert.equal(await currentPid(), owner);
    await taskd("schedule", "remove", "faults-exclusive");
  });

  it("preserves the behavior of the promise combinators", async () => {
    start();
    assert.deepEqual(await (await combine.submit()).result(WAIT), [[1, 0], 2, "TypeError", 2]);
  });

  it("does not retain the settled promises of a locked task", async () => {
    start([], { NODE_OPTIONS: "--max-old-space-size=100" });
    assert.equal(await (await iterate.submit(50_000)).result(WAIT), 1);
  });

  it("lets the neighbor of an attempt with leftovers finish", async () => {
    start();
    await withGrowingLimit(async (timeout) => {
      const gate = `gate-${timeout}`;
      const neighbor = await hold.submit(gate);
      const owner = await currentPid();
      await worker.printed(new RegExp(`holding ${gate}`));
      const held = await abandon
        .using({ lock: "account", stopGrace: 100, timeout })
        .submit("endless", "return");
      await worker.printed(new RegExp(`(replacing|killed) handler process ${owner}`));
      assert.notEqual(await currentPid(), owner);
      const { state } = await held.status();
      open(gate);
      const { pid: neighborPid } = await neighbor.result(WAIT);
      assert.deepEqual([state, await held.result(WAIT), neighborPid], ["running", null, owner]);
    });
  });

  it("ends a stopped attempt only after its work in promises, preloaded threads and libuv's pool", async () => {
    start(["--import", pathOf("preload.js")]);
    for (const how of ["nothing", "endless", "pool", "port", "file", "crypto"]) {
      const handle = await abandon.using({ stopGrace: how === "nothing" ? "50s" : 300 }).submit(how);
      const [, owner] = await worker.printed(new RegExp(`abandoning ${how} (\\d+)`));
      await handle.cancel();
      await assert.rejects(handle.result(WAIT), { state: "cancelled" });
      assert.equal(existsSync(`/proc/${owner}`), how === "nothing", how);
    }
  });

  for (const resource of ["address", "device"]) {
    it(`isolates tasks even if the app holds an exclusive ${resource}`, async () => {
      start([], { FAULTS_EXCLUSIVE: resource });
      const pids = [await currentPid(), await (await litter.submit()).result(WAIT), await currentPid()];
      assert.equal(new Set(pids).size, 3);
    });
  }

  it("ends a stopped attempt only after its threads", async () => {
    start();
    for (const terminates of [true, false]) {
      const handle = await offload.using({ stopGrace: terminates ? "50s" : 300 }).submit(terminates);
      const [, owner] = await worker.printed(new RegExp(`offloading ${terminates} (\\d+)`));
      await handle.cancel();
      await assert.rejects(handle.result(WAIT), { state: "cancelled" });
      assert.equal(existsSync(`/proc/${owner}`), terminates);
    }
  });

  it("recycles processes by task count and by memory, after their running tasks", async () => {
    start(["--max-tasks-per-process", "3", "--max-memory-per-process", "200MiB"]);
    const long = await hold.submit("a");
    await worker.printed(/holding a/);
    const pids = [
      await currentPid(),
      await currentPid(),
      await (await leak.submit()).result(WAIT),
      await currentPid(),
    ];
    open("a");
    pids.push((await long.result(WAIT)).pid);
    assert.deepEqual(
      pids.map((each) => pids.indexOf(each)),
      [0, 0, 2, 3, 0],
    );
    assert.equal(await worker.interrupt(), 0);
    assert.equal(worker.output.match(/shut down \d+/g)?.length, 3);
  });

  it("reloads on SIGHUP, and keeps the old process while the new code is broken", async () => {
    start();
    const long = await hold.submit("a");
    await worker.printed(/holding a/);
    ["broken", "deployed"].forEach(open);
    worker.child.kill("SIGHUP");
    await worker.printed(/a broken deployment/);
    const old = await currentPid();
    rmSync(join(directory, "broken"));
    assert.equal(await (await new App("faults").task("added", () => "").submit()).result(WAIT), "new");
    open("a");
    assert.equal((await long.result(WAIT)).pid, old);
    await worker.printed(new RegExp(`shut down ${old}`));
  });

  it("works with Sentry, pino and Piscina", async () => {
    worker = taskdWorker(["run", pathOf("libraries.js")], directory);
    const remote = new App("libraries");
    const bill = remote.task("bill", { retries: 1, stopGrace: "10m" }, (user: string | null) => user);
    const handles = await bill.submitMany([["ada"], ["bob"], [null]]);
    for (const handle of handles) await assert.rejects(handle.result(WAIT), { state: "dead" });
    assert.deepEqual((await taskd("task", "logs", `${handles[0]?.id}`)).match(/billing \w+/g), [
      "billing ada",
    ]);

    // Idle threads do not delay a stopped attempt, but a busy one does.
    const render = remote.task("render", { timeout: 100 }, (offloads: boolean) => offloads);
    await assert.rejects((await render.using({ stopGrace: "10m" }).submit(false)).result(WAIT), {
      state: "timed_out",
    });
    await worker.printed(/(^event [^]*){4}/m);
    await render.using({ stopGrace: 200 }).submit(true);
    await worker.printed(/killed handler process[^]*^event /m);
    assert.deepEqual(worker.output.match(/(?<=^event libraries\.).*/gm)?.sort(), [
      "bill RangeError ada",
      "bill RangeError bob",
      "bill RangeError undefined",
      "render TimeoutError undefined",
      "render TimeoutError undefined",
    ]);
  });

  it("runs only the selected queues", async () => {
    start(["--queue", "mail,post"]);
    assert.equal(await worker.exitCode, 1);
    assert.match(worker.output, /unknown queue "post": expected one of default, mail/);
    start(["--queue", "mail"]);
    const other = await pid.submit();
    assert.equal(await (await mail.submit()).result(WAIT), "sent");
    assert.equal((await other.status()).attempts, 0);
    await other.cancel();
  });

  it("fails dev for an invalid schedule, and reports it under run", async () => {
    const env = { FAULTS_ZONE: "America/NewYork" };
    worker = taskdWorker(["dev", pathOf("faults.js")], directory, env);
    assert.equal(await worker.exitCode, 1);
    assert.match(worker.output, /cannot declare the schedule faults-billing.*NewYork/);
    start([], { ...env, TASKD_URL: url });
    await worker.printed(/cannot declare/);
    await until("the problem", async () => (await taskd("cluster", "status")).includes("faults-billing"));
    assert.ok(await currentPid());
  });
});
