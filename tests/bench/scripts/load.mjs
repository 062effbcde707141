// The load that `cargo xtask bench peers` applies to every system. A submitter reads requests from standard input, and answers each
// with one line of JSON:
//
//   throughput COUNT               the time from the first submission until the last outcome is stored, in seconds
//   latency COUNT PER_SECOND SEED  the time from each task's scheduled arrival to its start, in microseconds
//   singles MILLISECONDS           the number of tasks that were submitted one after another in that time, as a warm-up

import { once } from "node:events";
import { appendFileSync, readFileSync, writeFileSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { URL } from "node:url";
import { Worker } from "node:worker_threads";

const SUBMITTERS = 4;
const BATCH_TASKS = 500;
const POLL_MS = 20;
/** @type {Record<string, (client: Client, ...numbers: number[]) => Promise<unknown>>} */
const REQUESTS = { throughput, latency, singles };

/** The address of the system's server. */
export const SERVER = process.env.PEERS_URL ?? "";
/** The file in which the handlers record latencies, or the log from which they are computed. */
export const STARTS = process.env.PEERS_STARTS ?? "";
/** The value of `--concurrency`, which is the last option. Without it, a system has its default settings. */
export const CONCURRENCY = process.argv.at(-2) === "--concurrency" ? Number(process.argv.at(-1)) : undefined;

/**
 * @typedef {object} Payload
 * @property {number} id
 * @property {number} [sentUs] The scheduled time of the submission, only for a task whose latency is measured.
 */

/**
 * @typedef {object} Client
 * @property {(payloads: Payload[]) => Promise<unknown>} batch Resolves when the tasks are stored.
 * @property {(payload: Payload) => Promise<unknown>} single Resolves when the task is stored.
 * @property {() => Promise<boolean>} isDrained Returns true if all outcomes are stored. Rejects if a task has failed.
 * @property {() => Promise<unknown>} [prepare] Runs before each measurement.
 * @property {() => number[]} [latencies] Replaces the latencies that the handlers record.
 */

/**
 * Returns the time of the monotonic clock, which all processes share, in microseconds.
 * @returns {number}
 */
export function nowUs() {
  return Number(process.hrtime.bigint() / 1000n);
}

/**
 * The task of every worker.
 * @param {Payload} payload
 * @returns {Promise<void>}
 */
export async function handle({ sentUs }) {
  if (sentUs !== undefined) appendFileSync(STARTS, `${nowUs() - sentUs}\n`);
}

/**
 * Answers requests until standard input is closed, and then exits.
 * @param {Client} client
 * @returns {Promise<never>}
 */
export async function serve(client) {
  process.stdout.write("ready\n");
  for await (const line of createInterface({ input: process.stdin })) {
    const [name = "", ...numbers] = line.split(" ");
    const request = REQUESTS[name];
    if (!request) throw new Error(`unknown request: ${line}`);
    await client.prepare?.();
    const figures = await request(client, ...numbers.map(Number));
    process.stdout.write(`${JSON.stringify(figures)}\n`);
  }
  process.exit(0);
}

/**
 * @param {Client} client
 * @param {number} count
 * @returns {Promise<number>}
 */
async function throughput(client, count) {
  const startUs = nowUs();
  let next = 0;
  const submitter = async () => {
    while (next < count) {
      await client.batch(Array.from({ length: Math.min(BATCH_TASKS, count - next) }, () => ({ id: next++ })));
    }
  };
  await Promise.all(Array.from({ length: SUBMITTERS }, submitter));
  while (!(await client.isDrained())) await sleep(POLL_MS);
  return (nowUs() - startUs) / 1e6;
}

/**
 * @param {Client} client
 * @param {number} milliseconds
 * @returns {Promise<number>}
 */
async function singles(client, milliseconds) {
  const endUs = nowUs() + milliseconds * 1000;
  let id = 0;
  while (nowUs() < endUs) await client.single({ id: id++, sentUs: nowUs() });
  while (!(await client.isDrained())) await sleep(POLL_MS);
  return id;
}

/**
 * Submits at random times without waiting for responses. Latency counts from the scheduled time, so a stall of the server or of the
 * client library delays every task that is due during it.
 * @param {Client} client
 * @param {number} count
 * @param {number} perSecond
 * @param {number} seed
 * @returns {Promise<number[]>}
 */
async function latency(client, count, perSecond, seed) {
  if (!client.latencies) writeFileSync(STARTS, "");
  /** @type {Promise<unknown>[]} */
  const submissions = [];
  const arrivals = new Worker(new URL("arrivals.mjs", import.meta.url), { workerData: { count, perSecond, seed } });
  arrivals.on("message", (sentUs) => submissions.push(client.single({ id: submissions.length, sentUs })));
  await once(arrivals, "exit");
  await Promise.all(submissions);
  do await sleep(POLL_MS);
  while (!(await client.isDrained()));
  return client.latencies?.() ?? readFileSync(STARTS, "utf8").split("\n").filter(Boolean).map(Number);
}
