// Calls the node that served this page. All addresses are relative, so that the page works behind any path.
import { draw, s } from "./store.js";

const PATIENCE = 20_000;
const SKEW = 2_000; // clocks that are closer than this count as equal, since the header has whole seconds
const SILENCE_MAX = 40_000; // a stream carries a keep-alive at least every 15 s
const RESUME_PAUSE_MAX = 15_000;
const RESUMES_MAX = 25; // consecutive failures, about five minutes
const FIRST_RETRIES_MAX = 2; // before the first event, so that the reader sees the error soon

let ahead = 0;

/** The node's clock, by which all times of the API are. */
export const now = () => Date.now() + ahead;

/** An error in words for people: what failed, and what to do. */
export class Problem extends Error {
  constructor(status, { detail, kind, code } = {}) {
    super(detail ?? `the node responded with status ${status}`);
    this.status = status;
    this.kind = kind;
    this.code = code;
  }
}

async function ask(path, options, patience) {
  const { signal, ...rest } = options;
  const limits = [signal, patience && AbortSignal.timeout(patience)].filter(Boolean);
  let response;
  try {
    // A redirect to an identity provider would fail like a lost connection.
    const redirect = s.me?.sso ? "manual" : "follow";
    response = await fetch(`v1/${path}`, { ...rest, redirect, signal: AbortSignal.any(limits) });
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Problem(0, { detail: "no response from this node; the request may have been executed, so check the result before retrying" });
  }
  const apart = Date.parse(response.headers.get("Date")) - Date.now();
  if (apart) ahead = Math.abs(apart) > SKEW ? apart : 0;
  if (!response.ok) throw await rejection(response);
  if (s.loggedOut) {
    // Another tab has logged in, possibly as another user.
    s.loggedOut = false;
    document.dispatchEvent(new Event("entered"));
  }
  return response;
}

/** Returns the error for a failed response, and records whether a proxy has ended the user's session. */
async function rejection(response) {
  const problem = (await response.json().catch(() => null)) ?? {};
  // The node's own rejections have a `kind`.
  const needsLogin = response.type === "opaqueredirect" || ([401, 403].includes(response.status) && !problem.kind);
  if (!s.me?.sso || !needsLogin) return new Problem(response.status, problem);
  s.loggedOut = true;
  draw();
  return new Problem(401, { detail: "your session has ended; log in again" });
}

/** What `path` answers: `get("tasks", { state: "failed" })`. Empty conditions are left out. */
export async function get(path, query = {}, signal) {
  const asked = Object.entries(query).filter(([, value]) => value !== undefined && value !== null && value !== "");
  const response = await ask(asked.length ? `${path}?${new URLSearchParams(asked)}` : path, { signal }, PATIENCE);
  return response.json();
}

/** Returns the first bytes of a payload or result as text, without an incomplete last character. */
export async function beginning(path, bytesMax) {
  const response = await ask(`${path}?bytes_max=${bytesMax}`, {}, PATIENCE);
  return new TextDecoder().decode(await response.arrayBuffer(), { stream: true });
}

/** Gives an order. */
export async function post(path, body = {}) {
  const options = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  const response = await ask(path, options, 3 * PATIENCE);
  return response.status === 204 ? null : response.json();
}

/** Sends a PUT request whose body is JSON text. */
export const put = async (path, body) => (await ask(path, { method: "PUT", headers: { "Content-Type": "application/json" }, body }, 3 * PATIENCE)).json();

/** Sends a DELETE request. */
export const remove = async (path) => (await ask(path, { method: "DELETE" }, 3 * PATIENCE)).json();

/** The output of an attempt as a stream of `{ text, end }`, where `end` is the offset after the text. An
 * interrupted connection is resumed at the last position received. `onStart` is called with the offset of the
 * first byte. */
export async function stream(path, query, signal, onStart) {
  const chunks = resuming(`${path}?${new URLSearchParams(query)}`, signal, onStart);
  return new ReadableStream({
    async pull(controller) {
      const { done, value } = await chunks.next();
      if (done) controller.close();
      else controller.enqueue(value);
    },
  });
}

async function* resuming(path, signal, onStart) {
  let last = ""; // ID of the last event
  for (let failures = 0; ; failures++) {
    try {
      for await (const { event, id, data } of serverEvents(path, last, signal, onStart)) {
        if (event === "end") return;
        if (event !== "output") continue;
        [last, failures] = [id, 0];
        yield { text: JSON.parse(data).text, end: Number(id.split(".")[1]) };
      }
      throw new Error("the connection was closed");
    } catch (error) {
      // A resumed stream gets 404 while the attempt's node is unreachable.
      const transient = error.status === 429 || (error.status === 404 && Boolean(last));
      const permanent = error.status >= 400 && error.status < 500 && !transient;
      if (signal.aborted || permanent || failures >= (last ? RESUMES_MAX : FIRST_RETRIES_MAX)) throw error;
    }
    const pause = Math.min(RESUME_PAUSE_MAX, 250 * 2 ** failures) * (0.75 + Math.random() / 2);
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

/** The server-sent events of one connection. Unlike EventSource, this reports why a request was rejected. */
async function* serverEvents(path, last, signal, onStart) {
  const connection = new AbortController();
  const watchdog = () => setTimeout(() => connection.abort(new Error("the connection timed out")), SILENCE_MAX);
  let timer = watchdog();
  try {
    const headers = { Accept: "text/event-stream", ...(last && { "Last-Event-ID": last }) };
    const response = await ask(path, { headers, signal: AbortSignal.any([signal, connection.signal]) });
    if (!last) onStart(Number(response.headers.get("Taskd-Offset")));
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let { done, value } = await reader.read(); !done; { done, value } = await reader.read()) {
      clearTimeout(timer);
      timer = watchdog();
      const frames = (rest + value).split("\n\n");
      rest = frames.pop();
      for (const frame of frames) yield Object.fromEntries(frame.split("\n").map((line) => line.split(/: (.*)/s, 2)));
    }
  } finally {
    clearTimeout(timer);
    connection.abort();
  }
}

/** A part of a path that somebody named. */
export const part = encodeURIComponent;
