// A module for `--import` that starts a loader and threads before the worker's own code runs.

import { register } from "node:module";
import { MessageChannel, Worker } from "node:worker_threads";

import { Piscina } from "piscina";

register("data:text/javascript,");

const filename = new URL("thread.js", import.meta.url).href;
export const pool = new Piscina({ filename, minThreads: 1, maxThreads: 1, execArgv: [] });
await pool.run(false);

const { port1, port2 } = new MessageChannel();
const options = { eval: true, execArgv: [], workerData: port2, transferList: [port2] };
new Worker("setInterval(() => {}, 1000)", options).unref();
export const port = port1.on("message", () => undefined);
port.unref();

export const cells = new Int32Array(new SharedArrayBuffer(4));
const echoing =
  "const port = require('worker_threads').parentPort; port.on('message', (ok) => ok && port.postMessage(ok))";
export const echo = new Worker(echoing, { eval: true, execArgv: [], workerData: cells });
echo.unref();
