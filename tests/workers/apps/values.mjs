// Tasks and workflows with large values, also for the SDK of release 0.6. `values.py` has the same.
//
// An app whose name ends with `.testing` is in test mode. `harness/values.py` predicts the results.

import { createHash } from "node:crypto";
import { createRequire } from "node:module";
import process from "node:process";

import { App } from "taskd-worker";

import { hold, mark } from "./marking.mjs";

const EDITION = process.env.SUITE_EDITION || undefined;
const { version } = createRequire(import.meta.url)("taskd-worker/package.json");

const range = (length) => Array.from({ length }, (_, number) => number);
const digest = (text) => createHash("sha256").update(text).digest("hex");
const sdk = () => [version, process.pid];

async function render(tag, seed, kb) {
  await mark(tag, "render");
  // The emoji counts twice.
  return range(kb)
    .map((number) => `${seed} ${number} ä😀"\n`.padEnd(1001, "x"))
    .join("");
}

const handlers = {
  digest,
  digests: (texts) => texts.map(digest),
  render,

  /** Records the digest of a text, and returns a text that depends on all of it. */
  async convert(tag, name, text, kb, ms = 0) {
    await mark(tag, name, digest(text), ms);
    return render("", digest(text), kb);
  },

  assemble: (texts) => texts.join(""),
  append: (text, suffix) => text + suffix,

  doomed() {
    throw new Error("unreadable");
  },

  hold,
  sdk,
};

export function define(name) {
  const app = new App(name, { edition: EDITION, requestTimeout: "120s" });
  const tasks = {};

  const workflows = {
    /** Renders the pages of each batch concurrently, and returns their digests. */
    async book(flow, tag, batches, kb) {
      const texts = [];
      for (const count of batches) {
        const names = range(count).map((number) => `page-${texts.length + number}`);
        texts.push(
          ...(await Promise.all(names.map((name) => flow.run(name, tasks.render.step(tag, name, kb))))),
        );
      }
      return texts.map(digest);
    },

    async questions(flow, tag, text, count) {
      const steps = range(count).map((number) => tasks.digest.step(`${number}${text}`));
      return flow.all(steps.map((step, number) => flow.start(`question-${number}`, step)));
    },

    /** Registers cleanups with the text, and then fails. */
    async tidy(flow, tag, text, cleanups) {
      for (const number of range(cleanups)) {
        const name = `cleanup-${number}`;
        flow.cleanup(name, tasks.convert.step(tag, name, `${number}${text}`, 0));
        await flow.sleep(`pause-${number}`, "1ms");
      }
      await flow.run("doomed", tasks.doomed.step(tag, text));
    },

    parent: async (flow, tag, text) => flow.run("child", tasks.revise.step(tag, `${text}parent`, 2)),

    async revise(flow, tag, text, restarts) {
      const revised = await flow.run("append", tasks.append.step(text, String(restarts)));
      return restarts ? flow.restart(tag, revised, restarts - 1) : revised;
    },

    /** Has the text in its history while it waits. */
    async handover(flow, tag, kb) {
      const text = await flow.run("render", tasks.render.step(tag, tag, kb));
      await flow.signal("continue");
      return digest(text);
    },

    /** Returns the SDK versions that made the decision and ran the step of each stage. */
    async staged(flow, tag, stages) {
      const versions = [];
      for (const number of range(stages)) {
        await flow.signal(`stage-${number}`);
        const [decider] = await flow.value(`decider-${number}`, sdk);
        const [runner] = await flow.run(`step-${number}`, tasks.sdk.step());
        versions.push([decider, runner]);
        await flow.run(`done-${number}`, tasks.convert.step(tag, `done-${number}`, "", 0));
      }
      return versions;
    },

    /** Scans and recognizes the pages, with one batch for each signal. */
    async pipeline(flow, tag, pages, plan) {
      flow.cleanup("file", tasks.convert.step(tag, "file", pages.join(""), 0));
      const stage = (kind, first, texts) =>
        flow.all(
          texts.map((text, index) => {
            const name = `${kind}-${first + index}`;
            return flow.start(name, tasks.convert.step(tag, name, text, plan[kind], plan.ms));
          }),
        );
      const recognized = [];
      for (let first = 0; first < pages.length; first += plan.batch) {
        await flow.signal(`batch-${first}`);
        const images = await stage("scan", first, pages.slice(first, first + plan.batch));
        recognized.push(...(await stage("recognize", first, images)));
      }
      return flow.run("assemble", tasks.assemble.step(recognized));
    },
  };

  for (const [task, handler] of Object.entries(handlers)) tasks[task] = app.task(task, handler);
  for (const [task, handler] of Object.entries(workflows)) tasks[task] = app.workflow(task, handler);
  tasks.doomed.onFailure(({ args: [tag, text], error }) =>
    mark(tag, "callback", [digest(text), error.message]),
  );
  if (name.endsWith(".testing")) app.testing();
  return { app, tasks };
}

export const { app } = define(process.env.SUITE_APP ?? "unused");
