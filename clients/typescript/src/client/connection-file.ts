// Reads the file that `taskd token new --connection-file` writes. No error quotes its content.

import { closeSync, openSync, readSync } from "node:fs";

import { messageOf } from "../errors.js";

const BYTES_MAX = 1024 * 1024;
const PRINTABLE = /^[\x21-\x7e]+$/;

export interface ConnectionFile {
  urls: string[];
  token: string;
  ca: string | undefined;
  serverName: string | undefined;
}

export function readConnectionFile(path: string): ConnectionFile {
  if (/^\s*\{|"token"/.test(path))
    throw new Error("TASKD_CONNECTION_FILE must be the path of a connection file, not its content");
  try {
    return parse(readBounded(path));
  } catch (cause) {
    throw new Error(`cannot load TASKD_CONNECTION_FILE ${path}: ${messageOf(cause)}`, { cause });
  }
}

/** The file can also be a pipe, whose size is unknown. */
function readBounded(path: string): Buffer {
  const buffer = Buffer.allocUnsafe(BYTES_MAX + 1);
  const fd = openSync(path, "r");
  try {
    for (let length = 0; length <= BYTES_MAX;) {
      const count = readSync(fd, buffer, length, buffer.length - length, null);
      if (count === 0) return buffer.subarray(0, length);
      length += count;
    }
  } finally {
    closeSync(fd);
  }
  throw new Error("the file exceeds 1 MiB");
}

function parse(content: Buffer): ConnectionFile {
  const { urls, token, ca = null, server_name: serverName = null } = parseJson(content);
  if (!Array.isArray(urls) || urls.length === 0 || !urls.every(isUrl))
    throw new Error('"urls" must be a list of URLs such as https://HOST:PORT, with at least one entry');
  if (typeof token !== "string" || !PRINTABLE.test(token.trim()))
    throw new Error('"token" must be a bearer token');
  if (ca !== null && !(typeof ca === "string" && ca.includes("-----BEGIN CERTIFICATE-----")))
    throw new Error('"ca" must contain certificates in the PEM format');
  if (serverName !== null && !(typeof serverName === "string" && PRINTABLE.test(serverName)))
    throw new Error('"server_name" must be a host name');
  return { urls, token, ca: ca ?? undefined, serverName: serverName ?? undefined };
}

function parseJson(content: Buffer): Record<string, unknown> {
  let value: unknown;
  try {
    // The decoder removes a byte order mark.
    value = JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(content));
  } catch {
    // The parser's message can quote the secret.
    throw new Error("the file is not valid JSON");
  }
  if (typeof value !== "object" || value === null || Array.isArray(value))
    throw new Error("the file must contain a JSON object");
  return value as Record<string, unknown>;
}

function isUrl(url: unknown): url is string {
  return typeof url === "string" && (/^unix:./.test(url) || (/^https?:\/\//.test(url) && URL.canParse(url)));
}
