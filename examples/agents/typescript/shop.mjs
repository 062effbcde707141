// The app, and the shop's operations, which do not depend on an agent framework.

import process from "node:process";

import { App, context, SignalTimeout } from "taskd-worker";

/** @import { Flow } from "taskd-worker" */

export const BASE_URL = process.env.OPENAI_BASE_URL ?? "http://127.0.0.1:8099/v1";

export const app = new App("support", { edition: "0.7" });

/**
 * @param {string} method
 * @param {string} resource
 * @param {string} order
 */
async function callShop(method, resource, order) {
  const { id, signal } = context();
  const url = `${BASE_URL}/shop/${resource}/${encodeURIComponent(order)}`;
  // A step can be repeated after its effect, so a real shop must ignore a key that it has already seen.
  const response = await globalThis.fetch(url, { method, signal, headers: { "Idempotency-Key": id } });
  if (!response.ok) throw new Error(`the shop responded with the status ${response.status}`);
  return response.json();
}

const options = { retries: 3, timeout: "1m" };

export const getOrder = app.task("get_order", options, (/** @type {string} */ order) =>
  callShop("GET", "orders", order),
);

const postRefund = app.task("post_refund", options, (/** @type {string} */ order) =>
  callShop("POST", "refunds", order),
);

/**
 * Waits for the signal `approve-CALL_ID`, without occupying a worker.
 *
 * @param {Flow} flow
 * @param {string} callId
 * @param {string} order
 */
export async function refundIfApproved(flow, callId, order) {
  flow.publish("awaiting", callId);
  let isApproved = false;
  try {
    isApproved = (await flow.signal(`approve-${callId}`, { timeout: "7d" })) === true;
  } catch (error) {
    if (!(error instanceof SignalTimeout)) throw error;
  }
  return isApproved ? flow.run(`refund-${callId}`, postRefund.step(order)) : { order, status: "denied" };
}
