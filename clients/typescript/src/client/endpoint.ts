// The addresses of the nodes, each with its own pool of sockets.

import { openSync, readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { isIP } from "node:net";
import { basename, dirname } from "node:path";
import { checkServerIdentity } from "node:tls";
import { urlToHttpOptions } from "node:url";

import { messageOf } from "../errors.js";
import type { Settings } from "./settings.js";

/** Below the 75 s after which a node closes an idle connection, and the 60 s of common proxies. */
const IDLE_TIMEOUT_MS = 50_000;

/**
 * Bounds the connections to one node, so that a burst of `status` or `cancel` calls cannot exhaust the node's
 * limit.
 */
const SOCKETS_MAX = 32;

/** The name for which the certificates of all nodes of a cluster are valid. */
const NODE_NAME = "node.taskd";

export interface Endpoint {
  url: string;
  prefix: string;
  request: typeof http.request;
  options: https.RequestOptions & { agent: http.Agent };
}

export function endpointsOf(settings: Settings): Endpoint[] {
  const { urls } = settings;
  return (urls.length > 0 ? urls : [""]).map((url) => endpointOf(url, settings));
}

/** Returns the headers that identify the caller. */
export function authorizationOf({ token }: Settings): Record<string, string> {
  if (!token) return {};
  if (!/^[\x21-\x7e]+$/.test(token)) throw new TypeError("the bearer token contains invalid characters");
  return { authorization: `Bearer ${token}` };
}

export function closeIdle(endpoints: readonly Endpoint[]): void {
  for (const { options } of endpoints)
    for (const socket of Object.values(options.agent.freeSockets).flat()) socket?.destroy();
}

function endpointOf(url: string, settings: Settings): Endpoint {
  const pool = { keepAlive: true, timeout: IDLE_TIMEOUT_MS, maxSockets: SOCKETS_MAX };
  const socketPath = /^unix:(?:\/\/)?(.+)$/.exec(url)?.[1];
  if (socketPath) {
    return {
      url,
      prefix: "",
      request: http.request,
      options: { socketPath: shorten(socketPath), agent: new http.Agent(pool) },
    };
  }
  const parsed = URL.canParse(url) ? new URL(url) : undefined;
  if (parsed?.username || parsed?.password)
    throw new TypeError("the URL must not contain credentials: set TASKD_BEARER instead");
  if (parsed?.protocol !== "http:" && parsed?.protocol !== "https:") {
    throw new TypeError(
      `invalid URL ${JSON.stringify(url)}: expected http://HOST:PORT, https://HOST:PORT or unix:PATH`,
    );
  }
  const { hostname, port } = urlToHttpOptions(parsed);
  const secure = parsed.protocol === "https:";
  const agent = secure
    ? new https.Agent({ ...pool, ...trustOf(hostname ?? "", settings) })
    : new http.Agent(pool);
  const prefix = parsed.pathname.replace(/\/+$/, "");
  return { url, prefix, request: secure ? https.request : http.request, options: { hostname, port, agent } };
}

/** Returns the options with which the certificate of `host` is verified. */
function trustOf(host: string, { caFile, ca: fileCa, serverName }: Settings): https.AgentOptions {
  const ca = caFile ? readCa(caFile) : fileCa;
  // Only a configured CA may vouch for the name that all clusters use.
  const otherName = serverName ?? (ca && isIP(host) ? NODE_NAME : undefined);
  const options: https.AgentOptions = { ca };
  // NODE_TLS_REJECT_UNAUTHORIZED must not expose the token of a connection file.
  if (fileCa || serverName) options.rejectUnauthorized = true;
  if (otherName)
    options.checkServerIdentity = (name, certificate) =>
      checkServerIdentity(otherName, certificate) && checkServerIdentity(name, certificate);
  return options;
}

function readCa(file: string): Buffer {
  try {
    return readFileSync(file);
  } catch (error) {
    // The error keeps its type and code.
    (error as Error).message = `cannot load the CA file ${file}: ${messageOf(error)}`;
    throw error;
  }
}

/**
 * Reaches a socket in a deep directory through a descriptor, which stays open, because socket paths are
 * limited to 107 bytes.
 */
function shorten(path: string): string {
  if (Buffer.byteLength(path) <= 107 || process.platform !== "linux") return path;
  return `/proc/self/fd/${openSync(dirname(path), "r")}/${basename(path)}`;
}
