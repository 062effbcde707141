// The command `taskd-worker check`, which replays the open workflows with the app's code and changes nothing.

import { dirname, sep } from "node:path";
import { fileURLToPath } from "node:url";

import { Connection, NOT_FROM_NODE } from "../client/connection.js";
import { Transfers } from "../client/transfers.js";
import { messageOf, RequestError } from "../errors.js";
import type { RemoteError, Start } from "../protocol.js";
import { hasReference } from "../reference.js";
import { DOWNLOAD_FAILED, downloadInputs } from "../storage.js";
import { Downloader } from "./downloader.js";
import { cacheBytesMax } from "./histories.js";
import { loadApp } from "./load.js";
import { exitAfter } from "./time-limit.js";
import { ValueCache } from "./value-cache.js";

/** The exit code if a workflow may have been missed. */
export const UNCHECKED = 2;

/** The timeout of a decision. */
const REPLAY_MS = 60_000;

const OPEN_WORKFLOWS =
  "/v1/tasks?workflows=true&state=scheduled,blocked,queued,running,retrying,cancelling&limit=1000";

const SDK_DIRECTORY = dirname(dirname(fileURLToPath(import.meta.url)));

interface Listed {
  id: string;
  spec: { kind: string };
  state: string;
}

interface Page {
  tasks: Listed[];
  next?: string | null;
  warnings?: string[];
}

/** Prints the incompatible workflows and a summary, and returns the exit code. */
export async function check(target: string): Promise<number> {
  const print = takeOver(process.stdout);
  const runtime = await loadApp(target);
  const { name, versions = {}, settings, hasLargeValues } = runtime.describe();
  if (!runtime.check) throw new Error("check requires the app to use taskd-worker 0.6");
  const connection = new Connection(settings);
  const transfers = new Transfers(settings);
  const printError = takeOver(process.stderr);
  const counts = { compatible: 0, incompatible: 0, skipped: 0, unreadable: 0 };
  let isComplete = true;

  async function reportGap(message: string): Promise<void> {
    isComplete = false;
    await printError(`taskd-worker: ${message}`);
  }

  /** Resolves to the problem of a workflow. Rejects if one of its values cannot be downloaded. */
  async function replay(id: string, start: Start): Promise<RemoteError | undefined> {
    const downloader = new Downloader(
      () => transfers,
      new ValueCache(cacheBytesMax()),
      () => undefined,
    );
    await downloadInputs(start, downloader);
    const message = `taskd-worker: the replay of ${id} ${start.kind} did not finish within one minute`;
    const limit = { ms: REPLAY_MS, message, code: UNCHECKED };
    const problem = await exitAfter(limit, (exempt) =>
      runtime.check?.(start, { download: (reference) => exempt(() => downloader.download(reference)) }),
    );
    if (problem?.type === DOWNLOAD_FAILED) throw new Error(problem.message);
    return problem;
  }

  async function classify({ id, spec: { kind }, state }: Listed): Promise<keyof typeof counts> {
    if (!Object.hasOwn(versions, kind)) {
      if (state === "cancelling") return "skipped";
      await print(`${id} ${kind}: the app does not define this workflow`);
      return "incompatible";
    }
    const start = await fetchReplay(connection, id);
    if (!start) return "skipped";
    const reportUnreadable = async (error: unknown): Promise<"unreadable"> => {
      await reportGap(`cannot read ${id} ${kind}${counts.unreadable > 0 ? "" : `: ${messageOf(error)}`}`);
      return "unreadable";
    };
    if (start instanceof RequestError) return reportUnreadable(start);
    if (!hasLargeValues && hasReference(start))
      return reportUnreadable("it has large values, which require the app to use taskd-worker 0.7");
    let problem: RemoteError | undefined;
    try {
      problem = await replay(id, start);
    } catch (error) {
      return reportUnreadable(error);
    }
    if (!problem) return "compatible";
    await print(`${id} ${kind}: ${summarize(problem)}`);
    return "incompatible";
  }

  try {
    // An old node must be detected even if no workflow is open.
    await fetchReplay(connection, "0".repeat(32));
    const prefix = `${name}.`;
    const otherPrefixes = new Set<string>();
    for await (const { tasks, warnings = [] } of listPages(connection)) {
      for (const warning of warnings) await reportGap(`the list of workflows may be incomplete: ${warning}`);
      for (const task of tasks) {
        if (task.spec.kind.startsWith(prefix)) counts[await classify(task)]++;
        else otherPrefixes.add(task.spec.kind.replace(/\..*/, "."));
      }
    }
    if (Object.values(counts).every((count) => count === 0))
      await printError(`taskd-worker: ${describeAbsence(prefix, otherPrefixes)}`);
    const summary = Object.entries(counts).map(([verdict, count]) => `${count} ${verdict}`);
    await print(summary.join(", "));
  } catch (error) {
    await reportGap(messageOf(error));
  }
  if (!isComplete) return UNCHECKED;
  return counts.incompatible > 0 ? 1 : 0;
}

function describeAbsence(prefix: string, otherPrefixes: Set<string>): string {
  const text = `found no open workflow with the kind prefix "${prefix}"`;
  const others = [...otherPrefixes].sort().map((other) => `"${other}"`);
  return others.length > 0 ? `${text}; other open workflows have ${others.join(", ")}` : text;
}

async function* listPages(connection: Connection): AsyncGenerator<Page> {
  for (let path = OPEN_WORKFLOWS; ;) {
    const page = await connection.call<Page>({ method: "GET", path });
    yield page;
    if (!page.next) return;
    path = `${OPEN_WORKFLOWS}&cursor=${encodeURIComponent(page.next)}`;
  }
}

/** Returns the start of a decision, the error if access is denied, or nothing if no decision will follow. */
async function fetchReplay(connection: Connection, id: string): Promise<Start | RequestError | undefined> {
  try {
    return await connection.call<Start>({ method: "GET", path: `/v1/runs/${id}/replay` });
  } catch (error) {
    if (!(error instanceof RequestError)) throw error;
    const { status, message } = error;
    if (status === 403) return error;
    if (status === 404 && message.includes("path not found"))
      throw new Error("check requires taskd 0.6 on all nodes", { cause: error });
    if (status === 404 && !message.endsWith(NOT_FROM_NODE)) return undefined;
    // A leader of an older release also causes this status.
    if (status === 409 && /with 409: (workflow |.* is archived)/.test(message)) return undefined;
    throw error;
  }
}

/** Returns one line with the error and its position in the application. */
function summarize({ type, message, traceback = "" }: RemoteError): string {
  const frames = traceback.matchAll(
    /^ {4}at (?:.*? \(|async )?((?:(?:file:)?\/|[A-Z]:\\).*):(\d+):\d+\)?$/gm,
  );
  const position = Array.from(
    frames,
    ([, file = "", line]) => `${file.startsWith("file:") ? fileURLToPath(file) : file}:${line}`,
  ).find((place) => !place.startsWith(SDK_DIRECTORY + sep) && !place.includes(`${sep}node_modules${sep}`));
  return `${type ? `${type}: ` : ""}${message}${position ? ` (${position})` : ""}`.replace(/\s+/g, " ");
}

/** Discards the application's output to a stream. Returns a function that writes a line to it. */
function takeOver(stream: NodeJS.WriteStream): (line: string) => Promise<void> {
  const write = stream.write.bind(stream);
  stream.write = (...args: unknown[]): boolean => {
    const callback = args.at(-1);
    if (typeof callback === "function") process.nextTick(callback);
    return true;
  };
  return (line) => new Promise((resolve) => write(`${line}\n`, () => resolve()));
}
