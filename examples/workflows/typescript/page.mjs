// Serves the status of a chat at `http://127.0.0.1:PORT/ID`: `node page.mjs [PORT]`. It needs no worker.

import { createServer } from "node:http";
import process from "node:process";

import { ResultExpired } from "taskd-worker";

import { app } from "./services.mjs";

const ENTITIES = { "&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "'": "&#x27;" };

function escape(text) {
  return text.replace(/[&<>"']/g, (character) => ENTITIES[character]);
}

function render(status) {
  const turns = status.latest.map((turn) => `<dt>${escape(turn.question)}</dt><dd>${escape(turn.answer)}</dd>`);
  const heading = escape(`${status.turns} turns, ${status.state}`);
  const head = '<!doctype html><meta http-equiv="refresh" content="1"><title>Chat</title>';
  return `${head}<h1>${heading}</h1><dl>${turns.join("")}</dl>`;
}

createServer(async (request, response) => {
  if (!/^\/[0-9a-f]{32}$/.test(request.url)) return response.writeHead(404).end();
  try {
    const page = render(await app.handle(request.url.slice(1)).get("status", { timeout: "5s" }));
    response.writeHead(200, { "Content-Type": "text/html; charset=utf-8" }).end(page);
  } catch (error) {
    response.writeHead(error instanceof ResultExpired ? 404 : 503).end();
  }
}).listen(Number(process.argv[2] ?? 8000), "127.0.0.1");
