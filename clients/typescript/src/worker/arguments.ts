import { hostname } from "node:os";
import { parseArgs } from "node:util";

import { Statements } from "../outbox/sql.js";
import { SLOTS_MAX } from "../protocol.js";
import { milliseconds } from "../time.js";
import { cacheBytesMax } from "./histories.js";
import { type Level, LEVELS } from "./log.js";
import type { OutboxCommand } from "./outbox-commands.js";
import type { WorkerOptions } from "./supervisor.js";

export const USAGE = `Usage: taskd-worker run FILE[:EXPORT] [OPTIONS]   Run a worker for the app that FILE exports
       taskd-worker dev FILE[:EXPORT] [OPTIONS]   Also start a private node in .taskd, and reload on changes
       taskd-worker check FILE[:EXPORT]           Check that the app's code replays the open workflows
       taskd-worker relay FILE[:EXPORT] [--name NAME]
                                                  Run only the relay of the app's outbox
       taskd-worker outbox schema [--schema NAME]
                                                  Print the SQL that creates the outbox's tables
       taskd-worker outbox status FILE[:EXPORT]   Show the relay, its lag and the number of rows
       taskd-worker outbox cancel FILE[:EXPORT] [--kind KIND] [--all | --invalid]
                                                  Cancel the pending or the invalid rows
       taskd-worker outbox resend FILE[:EXPORT] [--kind KIND] (--since DURATION | --invalid)
                                                  Submit recently sent or invalid rows again
       taskd-worker outbox adopt FILE[:EXPORT]    Move the outbox and its pending rows to this cluster

Options:
  --processes N                Number of handler processes [default: 1]
  --concurrency M              Number of concurrent tasks in each process [default: 8]
  --queue NAME                 Run only the tasks of this queue; repeatable or comma-separated [default: all]
  --max-tasks-per-process N    Replace a handler process after this many tasks
  --max-memory-per-process SIZE
                               Replace a handler process whose resident memory exceeds SIZE, such as 512MiB
  --name NAME                  Name in \`taskd worker list\` [default: the host name]
  --label KEY=VALUE            Label that tasks can require; repeatable
  --shutdown-timeout DURATION  Time that tasks have to finish after SIGTERM or SIGINT [default: 25s]
  --kill-grace DURATION        Time between aborting a handler's signal and killing its process [default: 2s]
  --no-relay                   Leave the app's outbox to other relays
  --import MODULE              Module that handler processes load first, such as tsx; repeatable
  --log-level LEVEL            debug, info, warning or error [default: info]
  --port PORT                  Port of the web UI, for dev only [default: a free port]
  -h, --help                   Print this help
  --version                    Print the version

Environment: TASKD_CONNECTION_FILE, TASKD_URL, TASKD_BEARER, TASKD_CA_FILE, TASKD_WORKFLOW_CACHE_BYTES;
for dev, TASKD_BIN
`;

export type Invocation =
  | { command: "help" }
  | { command: "version" }
  | { command: "outbox"; outbox: OutboxCommand; imports: string[] }
  | { command: "check"; target: string; imports: string[] }
  | { command: "relay"; target: string; name: string; level: Level; imports: string[] }
  | { command: "run" | "dev"; worker: WorkerOptions; level: Level; port: number };

/** Parses the command line. Throws an error with a message for the user. */
export function parseArguments(args: string[]): Invocation {
  const { values, positionals } = parseArgs({
    args,
    allowPositionals: true,
    options: {
      processes: { type: "string", default: "1" },
      concurrency: { type: "string", default: "8" },
      queue: { type: "string", multiple: true, default: [] },
      "max-tasks-per-process": { type: "string" },
      "max-memory-per-process": { type: "string" },
      name: { type: "string", default: hostname() },
      label: { type: "string", multiple: true, default: [] },
      "shutdown-timeout": { type: "string", default: "25s" },
      "kill-grace": { type: "string", default: "2s" },
      import: { type: "string", multiple: true, default: [] },
      "log-level": { type: "string", default: "info" },
      port: { type: "string" },
      "no-relay": { type: "boolean", default: false },
      schema: { type: "string" },
      kind: { type: "string" },
      since: { type: "string" },
      all: { type: "boolean" },
      invalid: { type: "boolean" },
      help: { type: "boolean", short: "h" },
      version: { type: "boolean" },
    },
  });
  if (values.help) return { command: "help" };
  if (values.version) return { command: "version" };
  const [command, target, extra] = positionals;
  if (values.schema !== undefined && (command !== "outbox" || target !== "schema"))
    throw new Error("--schema applies only to outbox schema");
  if (command === "outbox")
    return { command, outbox: outboxCommand(positionals.slice(1), values), imports: values.import };
  if (command !== "run" && command !== "dev" && command !== "check" && command !== "relay")
    throw new Error("expected the command run, dev, check, relay or outbox");
  if ((values.kind ?? values.since ?? values.all ?? values.invalid) !== undefined)
    throw new Error("--kind, --since, --all and --invalid apply only to outbox");
  if (target === undefined || extra !== undefined)
    throw new Error(`expected one file, as in: taskd-worker ${command} ./shop.js`);
  if (command !== "dev" && values.port !== undefined) throw new Error("--port applies only to dev");
  const level = LEVELS.find((name) => name === values["log-level"]);
  if (!level) throw new Error(`--log-level: expected one of ${LEVELS.join(", ")}`);
  if (command === "check") return { command, target, imports: values.import };
  if (command === "relay") return { command, target, name: values.name, level, imports: values.import };
  const processes = integer("--processes", values.processes, SLOTS_MAX);
  const concurrency = integer("--concurrency", values.concurrency, SLOTS_MAX);
  if (processes * concurrency > SLOTS_MAX)
    throw new Error(`--processes times --concurrency exceeds the limit of ${SLOTS_MAX} slots`);
  const { "max-tasks-per-process": tasks, "max-memory-per-process": memory } = values;
  const worker = {
    target,
    processes,
    concurrency,
    queues: values.queue.flatMap((list) => list.split(",")).map((queue) => queue.trim()),
    tasksMax:
      tasks === undefined ? Infinity : integer("--max-tasks-per-process", tasks, Number.MAX_SAFE_INTEGER),
    memoryBytesMax: memory === undefined ? Infinity : size("--max-memory-per-process", memory),
    name: values.name,
    relay: !values["no-relay"],
    labels: Object.fromEntries(values.label.map(label)),
    shutdownTimeoutMs: milliseconds(values["shutdown-timeout"], "--shutdown-timeout"),
    cacheBytesMax: cacheBytesMax(),
    killGraceMs: milliseconds(values["kill-grace"], "--kill-grace"),
    execArgv: [...process.execArgv, ...values.import.map((module) => `--import=${module}`)],
  };
  return {
    command,
    worker,
    level,
    port: values.port === undefined ? 0 : integer("--port", values.port, 65_535),
  };
}

function outboxCommand(
  [word, target = "", extra]: string[],
  flags: { schema?: string; kind?: string; since?: string; all?: boolean; invalid?: boolean },
): OutboxCommand {
  const { schema, kind, since, all, invalid = false } = flags;
  const action = (["schema", "status", "cancel", "resend", "adopt"] as const).find((name) => name === word);
  if (!action) throw new Error("expected outbox schema, status, cancel, resend or adopt");
  if ((action === "schema") !== (target === "") || extra !== undefined)
    throw new Error(
      action === "schema" ? "outbox schema takes no file" : `expected one file after outbox ${action}`,
    );
  if (action === "cancel" && (since !== undefined || (all && invalid) || !(kind || all || invalid)))
    throw new Error("select the rows with --kind, --invalid or --all");
  if (action === "adopt" && (kind ?? since ?? all ?? flags.invalid) !== undefined)
    throw new Error("outbox adopt moves all rows");
  if (action === "resend" && (all || invalid === (since !== undefined)))
    throw new Error("select the rows with either --since or --invalid");
  return {
    action,
    target,
    statements: new Statements(schema),
    kind,
    invalid,
    sinceMs: since === undefined ? undefined : milliseconds(since, "--since"),
  };
}

function integer(flag: string, text: string, max: number): number {
  if (/^\d+$/.test(text) && Number(text) >= 1 && Number(text) <= max) return Number(text);
  throw new Error(`${flag}: expected a number from 1 to ${max}, not ${JSON.stringify(text)}`);
}

function size(flag: string, text: string): number {
  const [, count, prefix = "", suffix] = /^(\d+(?:\.\d+)?) ?([KMG])(IB|I|B)?$/.exec(text.toUpperCase()) ?? [];
  if (Number(count) > 0) return Number(count) * (suffix === "B" ? 1000 : 1024) ** ("KMG".indexOf(prefix) + 1);
  throw new Error(`${flag}: expected a size such as 512MiB or 2GB, not ${JSON.stringify(text)}`);
}

function label(text: string): [string, string] {
  const separator = text.indexOf("=");
  if (separator < 1) throw new Error(`--label: expected KEY=VALUE, not ${JSON.stringify(text)}`);
  return [text.slice(0, separator), text.slice(separator + 1)];
}
