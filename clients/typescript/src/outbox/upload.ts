// Uploads the payload of a large row. The reference is never stored, because it expires and grants access.

import { lacksStorage, type Transfers } from "../client/transfers.js";
import { messageOf, type RequestError } from "../errors.js";
import { NoStorage } from "../json.js";
import { parse, type Upload } from "./delivery.js";
import * as sql from "./sql.js";
import type { Table } from "./table.js";

const DOCUMENT_BYTES_MAX = sql.number("large_max_bytes");

/** Rejects with `RequestError` if a later try may succeed, or with the reason of `signal`. */
export async function upload(
  table: Table,
  transfers: Transfers,
  id: string,
  signal?: AbortSignal,
): Promise<Upload> {
  const task = await read(table, id);
  if ("error" in task) return task;
  const { kind, fields, payload } = task;
  try {
    const reference = await transfers.upload(payload, { kind }, { signal, timeoutMs: 0 });
    return { document: JSON.stringify({ ...fields, payload: reference }) };
  } catch (error) {
    if (lacksStorage(error)) return { error: new NoStorage("the payload", { cause: error }).message };
    const { status } = error as RequestError;
    if (status !== 400 && status !== 413) throw error;
    return { error: `cannot upload the payload of ${payload.length} bytes: ${messageOf(error)}` };
  }
}

/** Returns the task. The document's memory is released before the upload. */
async function read(
  table: Table,
  id: string,
): Promise<{ kind: string; fields: object; payload: Buffer } | { error: string }> {
  const row = await table.largeDocument(id);
  if (!row) return { error: "the row has been deleted" };
  try {
    const { payload, ...fields } = parse(row, DOCUMENT_BYTES_MAX);
    if (typeof payload !== "string") return { error: "the document has no payload" };
    return { kind: row.kind, fields, payload: Buffer.from(payload) };
  } catch (error) {
    return { error: messageOf(error) };
  }
}
