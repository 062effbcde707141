// A support agent that uses Vercel's AI SDK.

import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { generateText, isStepCount, tool } from "ai";
import { z } from "zod";

import { defineModelTask } from "./ai-sdk-steps.mjs";
import { app, BASE_URL, getOrder, refundIfApproved } from "./shop.mjs";

/** @import { Flow } from "taskd-worker" */

export { app };

const INSTRUCTIONS = "You support the customers of a shop. Look up their orders, and refund the lost ones.";
const TURNS_MAX = 100;

const provider = createOpenAICompatible({ name: "mock", baseURL: BASE_URL });
const modelOf = defineModelTask(app, provider.chatModel("mock"));
const inputSchema = z.object({ order: z.string() });

/** @param {Flow} flow */
function toolsOf(flow) {
  return {
    find_order: tool({
      description: "Returns the status of an order.",
      inputSchema,
      execute: ({ order }, { toolCallId }) => flow.run(`find-${toolCallId}`, getOrder.step(order)),
    }),
    refund: tool({
      description: "Refunds an order if a person approves.",
      inputSchema,
      execute: ({ order }, { toolCallId }) => refundIfApproved(flow, toolCallId, order),
    }),
  };
}

export const agent = app.workflow("agent", async (flow, /** @type {string} */ question) => {
  const { text } = await generateText({
    model: modelOf(flow, "model"),
    tools: toolsOf(flow),
    instructions: INSTRUCTIONS,
    prompt: question,
    stopWhen: isStepCount(TURNS_MAX),
    // The step has retries of its own. Those of the AI SDK would wait for a timer.
    maxRetries: 0,
  });
  return text;
});
