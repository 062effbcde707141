import { randomFillSync } from "node:crypto";

const ID_BYTES = 16;
const pool = Buffer.alloc(256 * ID_BYTES);
let offset = pool.length;

/** Returns 32 random hexadecimal digits. Removing the hyphens from a UUID would be several times slower. */
export function randomId(): string {
  if (offset === pool.length) {
    randomFillSync(pool);
    offset = 0;
  }
  return pool.toString("hex", offset, (offset += ID_BYTES));
}
