// Workflows in several deployments, which `SUITE_VERSION` selects. `workflows.py` defines the same ones.

import { randomUUID } from "node:crypto";
import process from "node:process";

import { App, context, Fail, SignalTimeout, TaskFailed } from "taskd-worker";

import { hold, mark } from "./marking.mjs";

const VERSION = Number(process.env.SUITE_VERSION ?? 1);
const EDITION = process.env.SUITE_EDITION || undefined;

export function define(name) {
  const app = new App(name, { edition: EDITION, requestTimeout: "60s" });
  const tasks = {};
  const marked = (flow, tag, name, seen) => flow.run(name, tasks.mark.step(tag, name, seen));

  const handlers = {
    mark,
    report: (result, tag) => mark(tag, "report", result),
    hold,
    async decline(tag) {
      if (tag) await mark(tag, "decline");
      throw new RangeError("no funds");
    },
    text: (length) => "x".repeat(length),
    where: () => [context().step.run, context().step.job, context().step.name],
    async successor(tag, rounds) {
      await tasks.loop.using({ key: `${tag}-${rounds}` }).submit(tag, rounds);
    },
  };

  const workflows = {
    async order(flow, tag, timeout) {
      const token = await flow.value("token", () => ["typescript", VERSION, randomUUID()]);
      const paid = await marked(flow, tag, "charge", token);
      flow.cleanup("close", tasks.mark.step(tag, "close", paid));
      flow.cleanup("undo", tasks.mark.step(tag, "undo", paid), { on: "failure" });
      const parcels = [0, 1].map((n) => flow.start(`pack-${n}`, tasks.mark.step(tag, `pack-${n}`, paid, 50)));
      const { name: winner } = await flow.first(parcels);
      const shipped = await marked(flow, tag, "ship", [winner, await flow.all(parcels)]);
      await flow.sleep("transit", "100ms");
      const delivery = await flow.signal("delivered", { timeout: timeout ?? undefined }).catch((error) => {
        if (!(error instanceof SignalTimeout)) throw error;
        return marked(flow, tag, "refund", shipped);
      });
      if (VERSION >= 2 && flow.version >= 2) await marked(flow, tag, "survey", shipped);
      return { token, winner, shipped, delivery, id: flow.id };
    },

    async race(flow, tag) {
      const steps = [flow.run("slow", tasks.hold.step(tag)), flow.run("fast", tasks.text.step(2))];
      const winner = await Promise.race([steps[0].then(() => "slow"), steps[1].then(() => "fast")]);
      await marked(flow, tag, `after-${winner}`);
      return [winner, await Promise.all(steps)];
    },

    async late(flow, tag) {
      const answer = await flow.signal("answer", { timeout: "50ms" }).catch(() => "timeout");
      await marked(flow, tag, "waited", answer);
      await flow.signal("continue");
      return answer;
    },

    async guarded(flow, tag) {
      // This branch rejects long before it is awaited.
      const charge = (async () => flow.run("charge", tasks.decline.step()))();
      try {
        await flow.sleep("pause", "50ms");
        await marked(flow, tag, "work");
        return await charge;
      } catch (error) {
        return error instanceof TaskFailed ? error.message : await marked(flow, tag, "wrong");
      } finally {
        await marked(flow, tag, "release");
      }
    },

    async unlucky(flow, tag) {
      flow.cleanup("undo", tasks.mark.step(tag, "undo"), { on: "failure" });
      await flow.run("charge", tasks.decline.step());
    },

    async wrapped(flow, tag) {
      await flow.run("charge", tasks.decline.step(tag)).catch(async (cause) => {
        await flow.value("failed_at", Date.now);
        throw new Fail("declined", { cause });
      });
    },

    async holding(flow, tag) {
      flow.cleanup("close", tasks.mark.step(tag, "close"));
      flow.cleanup("undo", tasks.mark.step(tag, "undo"), { on: "failure" });
      await flow.run("hold", tasks.hold.step(tag));
    },

    /** Has a bug in version 2 only. */
    async broken(flow, tag, how) {
      const bug = VERSION === 2 && how;
      await flow.run("first", bug === "kind" ? tasks.text.step(1) : tasks.mark.step(tag, "first"));
      await flow.signal("continue");
      // The pending sleep must not delay the failure of the decision.
      if (bug === "exception") await Promise.all([flow.sleep("pause", "1d"), Promise.reject(new Error("no such customer"))]);
      if (bug === "submit") await tasks.mark.submit(tag, "submitted");
      await flow.run(bug === "duplicate" ? "first" : "second", tasks.mark.step(tag, "second"));
      return "fixed";
    },

    /** Takes another path after version 1, and declares that in version 3. */
    async payout(flow, tag) {
      if (VERSION >= 3) for (const name of ["wire", "settled"]) flow.drop(name);
      await marked(flow, tag, VERSION === 1 ? "wire" : "instant");
      await flow.signal("settled");
    },

    async deadline(flow, tag) {
      const fulfil = async () => {
        await flow.run("hold", tasks.hold.step(tag));
        await marked(flow, tag, "charge");
      };
      await Promise.race([fulfil(), flow.signal("deadline")]);
      void marked(flow, tag, "apologize");
    },

    async careless(flow, tag) {
      void (async () => flow.run("receipt", tasks.mark.step(tag.contact.email)))();
      await marked(flow, tag, "ship");
    },

    async forgetful(flow) {
      flow.start("receipt", tasks.decline.step());
    },

    async unrefunded(flow, tag, fails) {
      flow.cleanup("undo", tasks.mark.step(tag, "undo"), { on: "failure" });
      flow.cleanup("give-back", tasks.decline.step());
      if (fails) await flow.run("ship", tasks.decline.step());
    },

    async direct(flow, tag) {
      void tasks.mark(tag, "charge");
      await marked(flow, tag, "pack");
    },

    /** Runs batches of tasks, or of sleeps if `length` is 0. */
    async large(flow, tag, batches, length) {
      flow.cleanup("close", tasks.mark.step(tag, "close"));
      const start = (name) => (length ? flow.start(name, tasks.text.step(length)) : flow.startSleep(name, "1ms"));
      const lengths = [];
      for (const [batch, count] of batches.entries()) {
        const results = await flow.all(Array.from({ length: count }, (_, number) => start(`${batch}-${number}`)));
        if (length) lengths.push(...results.map((text) => text.length));
      }
      return lengths;
    },

    async loop(flow, tag, rounds) {
      await marked(flow, tag, `round-${rounds}`);
      if (rounds > 1) await flow.run("next", tasks.successor.step(tag, rounds - 1));
    },
  };

  // The workers of version 1 have a task of the same kind.
  if (process.env.SUITE_VERSION === "1") handlers.converted = (tag) => mark(tag, "old handler");
  else workflows.converted = (flow) => flow.run("where", tasks.where.step());

  for (const [task, handler] of Object.entries(handlers)) tasks[task] = app.task(task, handler);
  for (const [task, handler] of Object.entries(workflows)) tasks[task] = app.workflow(task, { version: VERSION }, handler);
  tasks.unrefunded.onFailure(({ args, error }) => mark(args[0], "callback", error.message));
  return { app, tasks };
}

export const { app } = define(process.env.SUITE_APP ?? "unused");
