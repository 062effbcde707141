/** A number of milliseconds, or a string such as `"500ms"`, `"90s"`, `"1h 30m"` or `"2d"`. */
export type Duration = number | string;

const UNIT_MS: Record<string, number> = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };
const PART = /\s*(\d+(?:\.\d+)?)\s*(ms|s|m|h|d)\s*/gy;

/** Node.js runs a timer with a longer delay immediately. */
const TIMER_MS_MAX = 2 ** 31 - 1;

/** Converts a duration to whole milliseconds. `name` identifies the value in the error message. */
export function milliseconds(duration: Duration, name: string): number {
  let total = typeof duration === "number" ? duration : NaN;
  if (typeof duration === "string") {
    const parts = [...duration.matchAll(PART)];
    if (duration !== "" && parts.map(([text]) => text).join("") === duration) {
      total = parts.reduce((sum, [, count, unit = ""]) => sum + Number(count) * (UNIT_MS[unit] ?? NaN), 0);
    }
  }
  if (total >= 0 && total <= Number.MAX_SAFE_INTEGER) return Math.ceil(total);
  const shown = typeof duration === "string" ? JSON.stringify(duration) : String(duration);
  throw new TypeError(
    `${name}: invalid duration ${shown}: expected a value such as "500ms", "90s" or "1h 30m"`,
  );
}

/** Like `setTimeout`, but accepts any delay. Returns a function that cancels the timer. */
export function startTimer(delayMs: number, callback: () => void): () => void {
  let timer: NodeJS.Timeout;
  const arm = (leftMs: number): void => {
    timer =
      leftMs > TIMER_MS_MAX
        ? setTimeout(arm, TIMER_MS_MAX, leftMs - TIMER_MS_MAX)
        : setTimeout(callback, leftMs);
  };
  arm(delayMs);
  return () => clearTimeout(timer);
}

/** Returns an exponentially growing delay with jitter for the given number of consecutive failures, starting at 1. */
export function backoffMs(failures: number, firstMs: number, maxMs: number): number {
  return Math.min(firstMs * 2 ** (failures - 1), maxMs) * (0.5 + Math.random() / 2);
}
