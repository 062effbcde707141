// A chat agent that answers messages in order, publishes its status, and restarts to bound its history.

import { MessageTimeout } from "taskd-worker";

import { app, call } from "./services.mjs";

const TURNS_PER_RESTART = 50;
// The context stays below 256 KiB, so that it needs no storage for large values.
const CONTEXT_TURNS = 30;
const QUESTION_LENGTH_MAX = 2048;

const askModel = app.task("ask_model", { retries: 5 }, async (user, number, context, question) => {
  const questions = [...context.map((turn) => turn.question), question];
  await call("model", [user, number], questions.map((text) => text.slice(0, 20)));
  return `You wrote ${question.length} characters, and I remember ${context.length} turns.`;
});

/** Answers the topic `questions` until it receives null or is idle for a day. Returns the turn count. */
export const chat = app.workflow("chat", async (flow, user, turns, context) => {
  const publish = (state) => flow.publish("status", { state, turns, latest: context.slice(-3) });

  for (let turn = 0; turn < TURNS_PER_RESTART; turn++) {
    publish("waiting");
    let message = null;
    try {
      message = await flow.receive(`question-${turns}`, "questions", { timeout: "1d" });
    } catch (error) {
      if (!(error instanceof MessageTimeout)) throw error;
    }
    if (message === null) {
      publish("closed");
      return turns;
    }
    publish("answering");
    const question = String(message).slice(0, QUESTION_LENGTH_MAX).toWellFormed();
    const answer = await flow.run(`answer-${turns}`, askModel.step(user, turns, context, question));
    context = [...context, { question, answer }].slice(-CONTEXT_TURNS);
    turns++;
  }
  return flow.restart(user, turns, context);
});
