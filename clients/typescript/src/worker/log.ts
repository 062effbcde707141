export const LEVELS = ["debug", "info", "warning", "error"] as const;
export type Level = (typeof LEVELS)[number];

/** Lines are dropped while this much output is waiting for the reader of stderr. */
const BACKLOG_MAX = 1024 * 1024;

let threshold = LEVELS.indexOf("info");
let dropped = 0;

export function setLevel(level: Level): void {
  threshold = LEVELS.indexOf(level);
}

export function level(): Level {
  return LEVELS[threshold] as Level;
}

export function isLogged(level: Level): boolean {
  return LEVELS.indexOf(level) >= threshold;
}

export function log(level: Level, message: string): void {
  if (!isLogged(level)) return;
  if (process.stderr.writableLength > BACKLOG_MAX) {
    dropped++;
    return;
  }
  if (dropped > 0) write("warning", `dropped ${dropped} log messages because stderr was not being read`);
  dropped = 0;
  write(level, message);
}

function write(level: Level, message: string): void {
  process.stderr.write(`${new Date().toISOString()} ${level.toUpperCase()} ${message}\n`);
}
