// Workflows with an edition that use messages, children and restarts. `conversations.py` has the same.

import console from "node:console";
import { randomBytes } from "node:crypto";
import process from "node:process";

import { App, Fail, LimitExceeded, TaskFailed } from "taskd-worker";

import { hold, isReleased, mark } from "./marking.mjs";

const VERSION = Number(process.env.SUITE_VERSION ?? 1);
const EDITION = process.env.SUITE_EDITION || "0.5";
const MESSAGES_PER_RESTART = 3;

export function define(name) {
  const app = new App(name, { edition: EDITION, requestTimeout: "60s" });
  const tasks = {};
  const marked = (flow, tag, name, seen) => flow.run(name, tasks.mark.step(tag, name, seen));

  const handlers = {
    mark,
    hold,
    /** Fails until the tag is released. */
    async flaky(tag, name) {
      await mark(tag, name);
      if (!isReleased(tag)) throw new RangeError("the carrier is down");
    },
    text: (length) => "x".repeat(length),
    length: (content) => content.length,
    /** Records the size of the transcript, and returns 1,500 random characters. */
    async answer(tag, transcript) {
      await mark(tag, "answer", transcript.join("").length);
      return randomBytes(750).toString("hex");
    },
  };

  const workflows = {
    /** Returns the messages before the first null. */
    async inbox(flow, tag, received) {
      for (let number = 0; number < MESSAGES_PER_RESTART; number++) {
        flow.publish("received", received);
        const message = await flow.receive(`message-${number}`, "inbox");
        if (message === null) return received;
        received = [...received, message];
      }
      return flow.restart(tag, received);
    },

    impatient: (flow) => flow.receive("reply", "replies", { timeout: "50ms" }),

    async undecided(flow, tag) {
      const winner = await Promise.race([flow.receive("loser", "inbox"), flow.sleep("limit", "1ms").then(() => "limit")]);
      await marked(flow, tag, "decided");
      await flow.signal("continue");
      return [winner, await flow.receive("next", "inbox", { timeout: 0 })];
    },

    /** Races two branches that each receive a message and then run a step. Version 1 discards the results of the losers. */
    async rivals(flow, tag) {
      const results = [];
      for (const round of [1, 2]) {
        const branches = ["a", "b"].map(async (topic) => {
          const message = await flow.receive(`${topic}-${round}`, topic);
          await marked(flow, tag, message);
          return message;
        });
        const winner = await Promise.race(branches);
        results.push(...(VERSION === 1 ? [winner] : await Promise.all(branches)));
      }
      return results;
    },

    /** Returns the messages of two topics in the order of their arrival, and runs a step for each. */
    async merged(flow, tag, count) {
      const messages = [];
      for (let number = 0; number < count; number++) {
        const first = await flow.first(["a", "b"].map((topic) => flow.startReceive(`${topic}-${number}`, topic)));
        messages.push(await first.result());
        await marked(flow, tag, messages.at(-1));
      }
      return messages;
    },

    /** Restarts after each signal `tick`, and returns their values before the first null. */
    async ticking(flow, tag, ticks) {
      flow.publish("ticks", ticks);
      const tick = await flow.signal("tick");
      return tick === null ? ticks : flow.restart(tag, [...ticks, tick]);
    },

    /** Restarts twice. Only the last successor reads the signal `early` and the topic `letters`. */
    async renewed(flow, tag, versions) {
      versions = [...versions, flow.version];
      flow.cleanup("close", tasks.mark.step(tag, "close", flow.id));
      if (versions.length === 1) {
        flow.publish("greeting", "hello");
        await flow.signal("renew");
      }
      if (versions.length < 3) return flow.restart(tag, versions);
      await flow.signal("proceed");
      return [versions, await flow.signal("early"), await flow.receive("letter", "letters")];
    },

    async heavy(flow, tag, content, restarts) {
      if (restarts) return flow.restart(tag, content, restarts - 1);
      try {
        return await flow.run("double", tasks.length.step(content.repeat(2)));
      } catch (error) {
        if (!(error instanceof LimitExceeded)) throw error;
        return ["exceeded", await flow.run("single", tasks.length.step(content))];
      }
    },

    /** Returns its times in milliseconds. The step records the time that an earlier replay had. */
    async timed(flow, tag) {
      console.warn(`${tag} has begun`);
      const begun = flow.now().getTime();
      await marked(flow, tag, "begun", begun);
      await flow.sleep("pause", "100ms");
      console.warn(`${tag} has slept`);
      await marked(flow, tag, "slept");
      return [begun, flow.now().getTime()];
    },

    async parent(flow, tag, child, catches) {
      await marked(flow, tag, "before");
      try {
        return await flow.run("child", tasks[child].step(tag));
      } catch (error) {
        if (!(catches && error instanceof TaskFailed)) throw error;
        return error.state;
      }
    },

    async holding(flow, tag) {
      flow.cleanup("undo", tasks.mark.step(tag, "undo"), { on: "failure" });
      await marked(flow, tag, "begin", flow.id);
      return flow.run("hold", tasks.hold.step(tag));
    },

    async shipment(flow, tag) {
      await marked(flow, tag, "pack");
      await flow.run("label", tasks.flaky.step(tag, "label"));
      await marked(flow, tag, "ship");
      return "shipped";
    },

    async postponed(flow, tag) {
      flow.cleanup("undo", tasks.mark.step(tag, "undo"), { on: "failure" });
      flow.publish("begun", true);
      await flow.run("charge", tasks.mark.using({ delay: "1h" }).step(tag, "charge"));
    },

    /** Ignores the failure of its child. The innermost workflow has a cleanup that fails. */
    async leaky(flow, tag, levels) {
      if (levels) {
        await flow.run(`level-${levels}`, tasks.leaky.step(tag, levels - 1)).catch(() => undefined);
      } else {
        flow.cleanup("release", tasks.flaky.step(tag, "release"));
        await marked(flow, tag, "rent", flow.id);
        await flow.signal("finish");
      }
      return "done";
    },

    /** Returns its start in milliseconds. The first step records the start of an earlier replay. */
    async punctual(flow, tag) {
      const begun = flow.now().getTime();
      await marked(flow, tag, "begun", begun);
      await flow.run("label", tasks.flaky.step(tag, "label"));
      return begun;
    },

    async chat(flow, tag, document, turns) {
      const transcript = [document];
      for (let turn = 0; turn < turns; turn++) {
        transcript.push(await flow.receive(`question-${turn}`, "questions"));
        transcript.push(await flow.run(`answer-${turn}`, tasks.answer.step(tag, transcript)));
      }
      flow.publish("idle", true);
      await flow.signal("close");
      await flow.run("export", tasks.flaky.step(tag, "export"));
    },

    async nested(flow, tag, level) {
      if (level === 8) await marked(flow, tag, "deepest", flow.id);
      await flow.run("child", tasks.nested.step(tag, level + 1));
    },

    /** Starts a step after another has failed, but before it receives that failure. */
    async unrelated(flow, tag) {
      const label = flow.start("label", tasks.flaky.step(tag, "label"));
      await flow.signal("continue");
      await marked(flow, tag, "mail");
      await label.result();
      return "shipped";
    },

    async compensated(flow, tag) {
      await marked(flow, tag, "quote");
      await marked(flow, tag, "reserve");
      try {
        await flow.run("label", tasks.flaky.step(tag, "label"));
      } catch (error) {
        await marked(flow, tag, "unreserve");
        throw error;
      }
      return "shipped";
    },

    async expiring(flow, tag) {
      await marked(flow, tag, "ask");
      const winner = await flow.first([flow.startSignal("approved"), flow.startSleep("limit", "30d")]);
      if (winner.name === "limit") throw new Fail("not approved");
      return winner.name;
    },

    async sleepy(flow, tag) {
      const naps = ["short-nap", "long-nap"].map((name) => flow.startSleep(name, "30d"));
      await marked(flow, tag, `${(await flow.first(naps)).name}-ended`);
      await flow.all(naps);
    },

    async sequential(flow, steps, size) {
      let total = 0;
      for (let number = 0; number < steps; number++) total += (await flow.run(`step-${number}`, tasks.text.step(size))).length;
      return total;
    },

    async campaign(flow, steps, size) {
      const mails = Array.from({ length: steps }, (_, number) => flow.start(`mail-${number}`, tasks.length.step("x".repeat(size))));
      return (await flow.all(mails)).reduce((total, length) => total + length, 0);
    },
  };

  for (const [task, handler] of Object.entries(handlers)) tasks[task] = app.task(task, handler);
  for (const [task, handler] of Object.entries(workflows)) tasks[task] = app.workflow(task, { version: VERSION }, handler);
  return { app, tasks };
}

export const { app } = define(process.env.SUITE_APP ?? "unused");
