// The transfers of a real worker, against a scripted node.

import assert from "node:assert/strict";
import { tmpdir } from "node:os";
import { after, before, describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import type { Decision, End, History, Start } from "../dist/protocol.js";
import { LOST, NO_STORAGE, OUTAGE, SLOW_MS, StorageNode } from "./storage-node.js";
import { pathOf, type Program, taskdWorker, until } from "./support.js";

const LENGTH = 300_000;
const LARGE = "x".repeat(LENGTH);

const payloadOf = (...args: unknown[]): string => JSON.stringify({ args });

function startWorker(node: StorageNode, ...options: string[]): Program {
  const args = ["run", pathOf("documents.js"), "--processes", "1", "--concurrency", "1", ...options];
  return taskdWorker(args, tmpdir(), { TASKD_URL: node.url });
}

function isTransferring(node: StorageNode, task: string): Promise<boolean> {
  const { lastSync } = node;
  return until(`the transfer of ${task}`, () => {
    const lists = node.lastSync === lastSync ? [] : [node.lastSync?.holding, node.lastSync?.transferring];
    return (
      node.hanging > 0 && lists.filter((list) => list?.some((attempt) => attempt.task === task)).length === 2
    );
  });
}

describe("a worker", () => {
  let node: StorageNode;
  let worker: Program;
  let count = 0;

  before(async () => {
    node = await StorageNode.start();
    worker = startWorker(node, "--kill-grace", "500ms");
    await worker.printed(/connected as/);
  });
  after(async () => {
    const exitCode = await worker.interrupt();
    node.close();
    assert.equal(exitCode, 0, worker.output);
    assert.doesNotMatch(worker.output, /taskd-value/);
  });

  function run(
    name: string,
    payload: string,
    fields?: Partial<Start>,
    task = `task${count++}`,
  ): Promise<End> {
    return node.run(task, `documents.${name}`, payload, fields);
  }

  function decide(name: string, payload: string, history: Partial<History>, fields?: Partial<Start>) {
    const workflow = { run: `run${count}`, level: 7, has_storage: true, ...history };
    return run(name, payload, { workflow, ...fields });
  }

  const historyWith = (result: string): Partial<History> => ({
    version: 1,
    steps: [{ name: "text", kind: "documents.generate", id: "step", state: "succeeded", result }],
  });

  for (const isolate of [false, true]) {
    it(`downloads the payload and the inputs, and uploads the result (isolate: ${isolate})`, async () => {
      const payload = node.store(JSON.stringify({ args: [LARGE], pass: "results" }));
      const inputs = [node.store('"é"'), "2"].map((result) => ({ id: "input", state: "succeeded", result }));
      const { result, attempt } = await run("echo", payload, { inputs, isolate });
      assert.deepEqual(node.read(result), [["é", 2], LARGE]);
      assert.equal(node.uploads.at(-1), `/v1/values?attempt=${attempt.task}.1`);
      assert.equal(node.lastSync?.references, true);
    });
  }

  it("declines an attempt during an outage, and suspends only the workflow of a lost value", async () => {
    const payload = node.store(payloadOf([]));
    const history = historyWith(node.store(JSON.stringify(LARGE)));
    const cases = [
      { attempt: () => run("echo", payload), subject: "the payload", permanent: true },
      { attempt: () => decide("fan", payload, {}), subject: "the payload", permanent: false },
      {
        attempt: () => decide("measure", "", history),
        subject: 'the result of the step "text"',
        permanent: false,
      },
    ];
    for (const { attempt, subject, permanent } of cases) {
      node.faults.download.push(OUTAGE, OUTAGE);
      const declined = await attempt();
      assert.deepEqual([declined.outcome, declined.retry_after_ms], ["declined", 5000]);
      for (const faults of [[LOST], ["corrupt", "corrupt"]] as const) {
        node.faults.download.push(...faults);
        const failed = await attempt();
        assert.deepEqual([failed.outcome, failed.permanent], ["failed", permanent]);
        assert.match(`${failed.error?.message}`, new RegExp(`^cannot read ${subject}: .*(missing|corrupt)`));
      }
    }
  });

  it("declines an attempt after any other rejection of its download", async () => {
    const payload = node.store(payloadOf(1));
    for (const fault of [NO_STORAGE, { status: 403 }, { status: 404 }, { status: 409 }]) {
      node.faults.download.push(fault, fault);
      const { outcome } = await run("echo", payload);
      node.faults.download.length = 0;
      assert.equal(outcome, "declined", `status ${fault.status}`);
    }
  });

  it("fails a task for a lost input only if it reads that", async () => {
    const result = node.store("1");
    node.values.delete(result);
    const inputs = [{ id: "input", state: "succeeded", result }];
    const piped = JSON.stringify({ args: [], pass: "result" });
    assert.equal((await run("echo", payloadOf(2), { inputs })).result, "[2]");
    for (const [name, payload] of [
      ["echo", piped],
      ["inputs", payloadOf()],
    ] as const) {
      const { outcome, permanent, error } = await run(name, payload, { inputs });
      assert.deepEqual([outcome, permanent], ["failed", true]);
      assert.match(`${error?.message}`, /cannot read the result of task input: .*missing/);
    }
    const { outcome, permanent } = await decide("fan", piped, {}, { inputs });
    assert.deepEqual([outcome, permanent], ["failed", false]);
  });

  it("isolates a task whose process dies during its download", async () => {
    const pid = Number((await run("pid", payloadOf())).result);
    node.faults.download.push("hang");
    const ended = run("echo", node.store(payloadOf(1)), {}, "crash");
    await isTransferring(node, "crash");
    process.kill(pid, "SIGKILL");
    const { outcome, isolate } = await ended;
    assert.deepEqual([outcome, isolate], ["released", true]);
  });

  it("excludes transfers from timeouts, and caches the results of steps", async () => {
    const limits = { run_timeout_ms: SLOW_MS - 100, progress_timeout_ms: SLOW_MS - 100 };
    node.faults.download.push("slow", "slow");
    node.faults.upload.push("slow");
    assert.equal((await run("echo", node.store(payloadOf(LARGE)), limits)).outcome, "succeeded");
    const history = historyWith(node.store(JSON.stringify(LARGE)));
    const { downloads } = node;
    for (const fields of [limits, {}]) {
      const { decision } = await decide("measure", "", history, fields);
      assert.deepEqual((decision as Decision).outcome, { result: `${LENGTH}` });
    }
    assert.equal(node.downloads, downloads + 1);
  });

  it("retries an upload, and fails the attempt only after a permanent error", async () => {
    node.faults.upload.push(OUTAGE, OUTAGE, { status: 429 }, { status: 401 }, { status: 403 });
    assert.equal(node.read((await run("generate", payloadOf(LENGTH))).result), LARGE);
    node.faults.upload.push(NO_STORAGE);
    const { outcome, permanent, error, checkpoint } = await run("save", payloadOf(LENGTH));
    assert.deepEqual(
      [outcome, permanent, error?.type, checkpoint],
      ["failed", true, "RangeError", '"saved"'],
    );
    assert.match(`${error?.message}`, /^result exceeds the limit of 262144 bytes.*archive\.url/);
  });

  it("uploads a result again, or for the first time, at the leader's request", async () => {
    for (const [length, rounds, expected] of [
      [LENGTH, 2, 3],
      [600, 1, 1],
      [600, 2, 2],
      [500, 1, 0],
    ] as const) {
      const task = `rounds${count++}`;
      const uploads = node.uploads.length;
      node.rounds.set(task, rounds);
      const { result = "" } = await run("generate", payloadOf(length), {}, task);
      assert.equal(expected > 0 ? node.read(result) : JSON.parse(result), "x".repeat(length));
      assert.equal(node.uploads.length - uploads, expected);
    }
    node.rounds.set("endless", Infinity);
    const { outcome, permanent } = await run("generate", payloadOf(600), {}, "endless");
    assert.deepEqual([outcome, permanent], ["failed", true]);
  });

  it("uploads the largest payloads of a decision until it fits", async () => {
    const lengths = [100, 200_000, 250_000, LENGTH, 210_000, 220_000];
    const uploaded = async (): Promise<number[]> => {
      const { decision } = await decide("fan", payloadOf(lengths), {});
      return (decision as Decision).steps.flatMap(({ task }, index) => {
        const payload = task?.payload ?? "";
        const isInline = payload.startsWith("{");
        assert.deepEqual(isInline ? JSON.parse(payload) : node.read(payload), {
          args: ["x".repeat(lengths[index] ?? 0)],
        });
        return isInline ? [] : index;
      });
    };
    assert.deepEqual(await uploaded(), [2, 3]);
    node.rounds.set(`task${count}`, 1);
    assert.deepEqual(await uploaded(), [1, 2, 3, 4, 5]);
  });

  it("runs other tasks during an upload, and cancels transfers", async () => {
    for (const direction of ["upload", "download"] as const) {
      node.faults[direction].push("hang");
      const ended = run("echo", node.store(payloadOf(LARGE)), {}, direction);
      await isTransferring(node, direction);
      if (direction === "upload") assert.equal((await run("echo", payloadOf(1))).result, "[1]");
      node.cancel.push({ task: direction, number: 1 });
      const { outcome, result } = await ended;
      assert.deepEqual([outcome, result], [direction === "upload" ? "cancelled" : "declined", undefined]);
      await until("the end of the transfer", () => node.hanging === 0);
    }
  });
});

describe("a hanging transfer", () => {
  async function start(t: TestContext, leaseMs: number, ...options: string[]) {
    const node = await StorageNode.start();
    node.leaseMs = leaseMs;
    const worker = startWorker(node, ...options);
    t.after(() => worker.interrupt().then(() => node.close()));
    node.faults.upload.push("hang");
    const upload = node.run("upload", "documents.generate", payloadOf(LENGTH));
    await isTransferring(node, "upload");
    return { node, worker, upload };
  }

  it("ends with a shutdown", async (t) => {
    const { node, worker, upload } = await start(
      t,
      60_000,
      "--shutdown-timeout",
      "100ms",
      "--kill-grace",
      "500ms",
    );
    node.faults.download.push("hang");
    const download = node.run("download", "documents.echo", node.store(payloadOf(1)));
    await isTransferring(node, "download");
    assert.equal(await worker.interrupt(), 0);
    assert.deepEqual([(await upload).outcome, (await download).outcome], ["released", "declined"]);
  });

  for (const isListed of [false, true]) {
    it(`reports a late success, and declines a retry meanwhile (listed in lost: ${isListed})`, async (t) => {
      const { node, upload } = await start(t, 1000, "--kill-grace", "1ms");
      const attempt = { task: "upload", number: 1 };
      if (isListed) {
        node.lost.push(attempt);
      } else {
        node.isLeaderless = true;
        await sleep(node.leaseMs);
      }
      node.cancel.push(attempt);
      node.isLeaderless = false;
      // The leader no longer counts a slot for the attempt.
      await until("the removal of the spare slot", () => node.lastSync?.slots === 1);
      const retry = { attempt: { ...attempt, number: 2 } };
      const declined = await node.run("upload", "documents.generate", payloadOf(1), retry);
      assert.deepEqual([declined.outcome, declined.retry_after_ms], ["declined", 5000]);
      node.dropHanging();
      assert.equal(node.read((await upload).result), LARGE);
    });
  }

  it("outlasts the lease, a reload and the beginning of a shutdown", async (t) => {
    const { node, worker, upload } = await start(t, 1000);
    node.isLeaderless = true;
    await sleep(node.leaseMs);
    node.isLeaderless = false;
    worker.child.kill("SIGHUP");
    await worker.printed(/reloaded/);
    worker.child.kill("SIGTERM");
    await worker.printed(/shutting down/);
    node.dropHanging();
    const { outcome, result } = await upload;
    assert.equal(outcome, "succeeded");
    assert.equal(node.read(result), LARGE);
    assert.equal(await worker.exitCode, 0);
  });
});
