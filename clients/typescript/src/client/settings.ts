import { existsSync, statSync } from "node:fs";
import { dirname, join } from "node:path";

import type { AppOptions } from "../app.js";
import { milliseconds } from "../time.js";
import { readConnectionFile } from "./connection-file.js";

/** The directory, configuration file and socket of `taskd-worker dev`. The Python package uses the same names. */
export const DEV = { directory: ".taskd", config: "taskd.toml", socket: "taskd.sock" };

const DEFAULT_URL = "http://127.0.0.1:10680";

export interface Settings {
  urls: string[];
  token: string | undefined;
  caFile: string | undefined;
  /** The certificates of the connection file. `caFile` overrides them. */
  ca?: string | undefined;
  /** The name for which a certificate may be valid instead of a URL's host. */
  serverName?: string | undefined;
  requestTimeoutMs: number;
}

/** Completes an app's options from the environment, and then from the connection file. */
export function resolveSettings(options: AppOptions): Settings {
  const { TASKD_URL, TASKD_BEARER, TASKD_CA_FILE, TASKD_CONNECTION_FILE } = process.env;
  const file = TASKD_CONNECTION_FILE ? readConnectionFile(TASKD_CONNECTION_FILE) : undefined;
  const url = options.url || TASKD_URL || file?.urls.join() || findDevNode() || DEFAULT_URL;
  return {
    urls: url
      .split(",")
      .map((part) => part.trim())
      .filter(Boolean),
    token: (options.token ?? (TASKD_BEARER?.trim() || file?.token))?.trim() || undefined,
    caFile: options.caFile || TASKD_CA_FILE || undefined,
    ca: file?.ca,
    serverName: file?.serverName,
    requestTimeoutMs: milliseconds(options.requestTimeout ?? "15s", "requestTimeout"),
  };
}

function findDevNode(): string | undefined {
  for (let parent = process.cwd(); ; parent = dirname(parent)) {
    const directory = join(parent, DEV.directory);
    // Another user's directory, for example in /tmp, must not receive this user's tasks.
    if (existsSync(join(directory, DEV.config)) && statSync(directory).uid === process.getuid?.()) {
      return `unix:${join(directory, DEV.socket)}`;
    }
    if (dirname(parent) === parent) return undefined;
  }
}
