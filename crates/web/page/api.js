// Calls the node that served this page. All addresses are relative, so that the page works behind any path.

const PATIENCE = 20_000;
const SKEW = 2_000; // clocks that are closer than this count as equal, since the header has whole seconds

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
    response = await fetch(`v1/${path}`, { ...rest, signal: AbortSignal.any(limits) });
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Problem(0, { detail: "no response from this node; the request may have been executed, so check the result before retrying" });
  }
  const apart = Date.parse(response.headers.get("Date")) - Date.now();
  if (apart) ahead = Math.abs(apart) > SKEW ? apart : 0;
  if (!response.ok) throw new Problem(response.status, await response.json().catch(() => ({})));
  return response;
}

/** What `path` answers: `get("tasks", { state: "failed" })`. Empty conditions are left out. */
export async function get(path, query = {}, signal) {
  const asked = Object.entries(query).filter(([, value]) => value !== undefined && value !== null && value !== "");
  const response = await ask(asked.length ? `${path}?${new URLSearchParams(asked)}` : path, { signal }, PATIENCE);
  return response.json();
}

/** Gives an order. */
export async function post(path, body = {}) {
  const options = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  const response = await ask(path, options, 3 * PATIENCE);
  return response.status === 204 ? null : response.json();
}

/** Text that comes bit by bit, for as long as it comes. */
export async function stream(path, query, signal) {
  const response = await ask(`${path}?${new URLSearchParams(query)}`, { signal });
  return response.body.pipeThrough(new TextDecoderStream());
}

/** A part of a path that somebody named. */
export const part = encodeURIComponent;
