// Turns the model calls of Vercel's AI SDK into the steps of a workflow.

import { wrapLanguageModel } from "ai";
import { context } from "taskd-worker";

/** @import { App, Flow } from "taskd-worker" */
/** @typedef {ReturnType<typeof wrapLanguageModel>} Model */
/** @typedef {Parameters<Model["doGenerate"]>[0]} ModelRequest */

// The AI SDK uses `Headers`, whose first use starts background work in Node.js. A workflow must not start any.
new globalThis.Headers();

/**
 * Defines a task that calls `model`. Returns a function that creates a model for `generateText`, whose calls
 * are the steps `NAME-1`, `NAME-2` and so on. Prompts must be JSON, so pass files as base64 text.
 *
 * @param {App} app
 * @param {Model} model
 */
export function defineModelTask(app, model) {
  const options = { retries: 3, timeout: "10m" };
  const callModel = app.task("call_model", options, async (/** @type {ModelRequest} */ request) => {
    const result = await model.doGenerate({ ...request, abortSignal: context().signal });
    // The raw request has the whole transcript, which must not be recorded again in each turn.
    const { content, finishReason, usage, warnings, providerMetadata } = result;
    return { content, finishReason, usage, warnings, providerMetadata };
  });

  return (/** @type {Flow} */ flow, /** @type {string} */ name) => {
    let turn = 0;
    return wrapLanguageModel({
      model,
      middleware: {
        wrapGenerate: ({ params }) => {
          // Unset options are undefined, which is not a JSON value.
          const request = JSON.parse(JSON.stringify({ ...params, abortSignal: undefined }));
          return flow.run(`${name}-${++turn}`, callModel.step(request));
        },
        wrapStream: () => Promise.reject(new Error("a step has one result: use generateText")),
      },
    });
  };
}
